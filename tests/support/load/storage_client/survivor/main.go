// Command survivor keeps a watch and leases, and writes, until its standard input is closed.
//
// It has the arguments and the output of tests/interop/survival/survivor.py.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	timeout  = 30 * time.Second
	interval = 500 * time.Millisecond
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	name, endpoints := os.Args[1], strings.Split(os.Args[2], ",")
	// The other endpoints are added later, so that the streams begin on the first one.
	client := must(clientv3.New(clientv3.Config{Endpoints: endpoints[:1], Logger: zap.NewNop()}))
	watch(client)
	for _, ttl := range os.Args[3:] {
		keepLease(client, must(strconv.ParseInt(ttl, 10, 64)))
	}
	client.SetEndpoints(endpoints...)
	go func() {
		for now := range time.Tick(interval) {
			go put(client, name, now.String())
		}
	}()
	must(io.Copy(io.Discard, os.Stdin))
}

func watch(client *clientv3.Client) {
	responses := client.Watch(context.Background(), "watched", clientv3.WithRev(1))
	go func() {
		for response := range responses {
			if err := response.Err(); err != nil {
				log.Print(err)
			}
			for _, event := range response.Events {
				fmt.Println("event", string(event.Kv.Value))
			}
		}
		fmt.Println("lost watch")
	}()
}

func keepLease(client *clientv3.Client, ttl int64) {
	ctx := context.Background()
	renewals := must(client.KeepAlive(ctx, must(client.Grant(ctx, ttl)).ID))
	<-renewals
	go func() {
		for alive := true; alive; _, alive = <-renewals {
			fmt.Println("renewed", ttl)
		}
		fmt.Println("lost", ttl)
	}()
}

func put(client *clientv3.Client, key, value string) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if _, err := client.Put(ctx, key, value); err != nil {
		log.Print(err)
		fmt.Println("put failed")
	} else {
		fmt.Println("put done")
	}
}
