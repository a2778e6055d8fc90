// The requests. Each call goes to a random one of the given members.

package main

import (
	"context"
	crypto "crypto/rand"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
)

const (
	readKey       = "key"
	writtenPrefix = "/registry/pods/"
)

type request func(context.Context) error

func anyOf[T any](choices []T) T { return choices[rand.N(len(choices))] }

var objects = sync.OnceValue(func() (all []struct{ Value []byte }) {
	check(json.Unmarshal(must(os.ReadFile(*objectFile)), &all))
	return all
})

// noise returns bytes that cannot be compressed.
func noise(size int) string {
	data := make([]byte, size)
	crypto.Read(data)
	return string(data)
}

// object returns a real Kubernetes object, of 1 KB on average. The random bytes stand for names, IDs and times.
func object() string { return string(anyOf(objects()).Value) + noise(200) }

func write(value func() string, at []int) request {
	return func(ctx context.Context) error {
		_, err := clients[anyOf(at)].Put(ctx, fmt.Sprintf("%s%08x", writtenPrefix, rand.Uint32()), value())
		return err
	}
}

func put(at ...int) request { return write(object, at) }

func putNoise(size int, at ...int) request { return write(func() string { return noise(size) }, at) }

// get is linearizable.
func get(at ...int) request {
	return func(ctx context.Context) error {
		_, err := clients[anyOf(at)].Get(ctx, readKey)
		return err
	}
}

// renew grants a lease, and returns the request that renews it.
func renew(at int) request {
	lease := must(clients[at].Grant(ctx, 600)).ID
	return func(ctx context.Context) error {
		_, err := clients[at].KeepAliveOnce(ctx, lease)
		return err
	}
}
