// Connects to a cluster of `ostraka init`, and uses a key, a sharded transaction and a bucket.
//
//	go run . https://db1.example.com:2379 cluster/shop
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func connect(endpoints []string, folder string) (*clientv3.Client, error) {
	files := transport.TLSInfo{
		TrustedCAFile: folder + "/ca.crt",
		CertFile:      folder + "/client.crt",
		KeyFile:       folder + "/client.key",
	}
	tls, err := files.ClientConfig()
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: tls})
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: go run . URL[,URL...] FOLDER")
	}
	client, err := connect(strings.Split(os.Args[1], ","), os.Args[2])
	check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	_, err = client.Put(ctx, "/shop/go", "hello from Go")
	check(err)
	reply, err := client.Get(ctx, "/shop/go")
	check(err)
	fmt.Println(string(reply.Kvs[0].Value))

	number, err := placeOrder(ctx, client, "figs")
	check(err)
	fmt.Println("order", number)

	visits, err := countVisit(ctx, client, "home")
	check(err)
	fmt.Println("visits", visits)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
