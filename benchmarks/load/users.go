package main

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// login is the user of all connections, as name:password; empty: they don't log in.
var login string

// certificate is the folder from `ostraka init` whose key all connections use; empty: they have none.
var certificate string

// enableUsers creates the administrator `root` and the user `bench`, who may only use the benchmark's keys. Then it
// makes the cluster require a login. The passwords are the names.
func enableUsers(endpoints []string) (string, error) {
	clients, err := connect(endpoints, 1)
	if err != nil {
		return "", err
	}
	auth := clients[0]
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	var errs []error
	for _, name := range []string{"root", "bench"} {
		_, noRole := auth.RoleAdd(ctx, name)
		_, noUser := auth.UserAdd(ctx, name, name)
		_, noGrant := auth.UserGrantRole(ctx, name, name)
		errs = append(errs, noRole, noUser, noGrant)
	}
	rights := clientv3.PermissionType(clientv3.PermReadWrite)
	_, noRights := auth.RoleGrantPermission(ctx, "bench", prefix, clientv3.GetPrefixRangeEnd(prefix), rights)
	_, notEnabled := auth.AuthEnable(ctx)
	return "enabled", errors.Join(append(errs, noRights, notEnabled)...)
}
