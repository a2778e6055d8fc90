package main

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// connectionStorm opens this many connections at once, reads a key on each, and then closes them all.
func connectionStorm(count int64) any {
	clients := make([]*clientv3.Client, count)
	parallel(len(clients), len(clients), func(i int) {
		clients[i] = dial(agentUser)
		retry("get", func(ctx context.Context) (*clientv3.GetResponse, error) {
			response, err := clients[i].Get(ctx, liveKey)
			return response, unlessFinal("a get", err)
		})
	})
	for _, client := range clients {
		client.Close()
	}
	return nil
}

// loginStorm lets this many new clients log in at once. Every fourth has a wrong password, and no two of those are equal.
func loginStorm(count int64) any {
	parallel(int(count), int(count), func(i int) {
		client, wrong, attempt := dial(""), i%4 == 0, *password
		defer client.Close()
		if wrong {
			attempt += fmt.Sprint(i)
		}
		retry("login", func(ctx context.Context) (*clientv3.AuthenticateResponse, error) {
			response, err := client.Authenticate(ctx, agentUser, attempt)
			if wrong && errors.Is(err, rpctypes.ErrAuthFailed) {
				return nil, nil
			}
			if wrong && err == nil {
				problems.add("a wrong password was accepted")
			}
			return response, unlessFinal("a login", err)
		})
	})
	return nil
}

// unlessFinal returns an error after which etcd's clients try again. Any other error is a problem.
func unlessFinal(what string, err error) error {
	code := status.Code(err)
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = known.Code()
	}
	if code == codes.OK || code == codes.Unavailable {
		return err
	}
	problems.add("%s was refused: %v", what, err)
	return nil
}
