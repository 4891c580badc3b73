// A reverse proxy of Go's standard library, for test_go_proxy.py.
// Arguments: its address, the URL of the server, and the files with the CA, its certificate and its key.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	address, server, ca, cert, key := os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5]
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(ca)))
	own := []tls.Certificate{must(tls.LoadX509KeyPair(cert, key))}
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(server)))
	proxy.Transport = &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: roots, Certificates: own},
		ForceAttemptHTTP2: true, // It offers h2 and http/1.1.
	}
	log.Fatal(http.ListenAndServeTLS(address, cert, key, proxy))
}
