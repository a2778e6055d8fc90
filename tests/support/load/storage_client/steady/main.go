// Command steady puts keys at a fixed rate through one client with several endpoints, and counts the failures.
//
// It prints "ready", writes until its standard input is closed, and then prints one line of JSON.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	prefix       = "steady/"
	lastKey      = prefix + "last"
	leaseSeconds = 20
	patience     = time.Minute
)

var (
	endpoints = flag.String("endpoints", "http://127.0.0.1:2379", "client URLs, separated by commas")
	caFile    = flag.String("cacert", "", "CA bundle (PEM) used to verify https:// endpoints")
	rate      = flag.Int("rate", 30, "puts per second")
	timeout   = flag.Duration("timeout", 5*time.Second, "timeout of a put; 0: no deadline")
	reads     = flag.Bool("reads", false, "get the same key before each put, within the put's timeout")
	streams   = flag.Bool("streams", false, "keep a watch and a lease on each endpoint, and fail if one is lost")
)

type failure struct {
	Began float64 `json:"began"` // seconds since the epoch
	Error string  `json:"error"`
}

type result struct {
	Puts     int       `json:"puts"`
	Failures []failure `json:"failures"`
	Longest  float64   `json:"longest"` // seconds
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	flag.Parse()
	config := clientv3.Config{Endpoints: strings.Split(*endpoints, ","), Logger: zap.NewNop()}
	if *caFile != "" {
		config.TLS = must(transport.TLSInfo{TrustedCAFile: *caFile}.ClientConfig())
	}
	client := must(clientv3.New(config))
	awaitAll(client, len(config.Endpoints))
	var watching sync.WaitGroup
	if *streams {
		revision := must(client.Get(context.Background(), lastKey)).Header.Revision
		// The round robin gives consecutive streams to different endpoints.
		for range config.Endpoints {
			watch(client, revision, &watching)
		}
		keepLeases(client, len(config.Endpoints))
	}
	fmt.Println("ready")
	found := write(client)
	if *streams {
		time.AfterFunc(patience, func() { log.Fatal("a watch did not receive the last put") })
		must(client.Put(context.Background(), lastKey, ""))
		watching.Wait()
	}
	must(0, json.NewEncoder(os.Stdout).Encode(found))
}

// awaitAll returns when the client has a connection to every member.
func awaitAll(client *clientv3.Client, count int) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for seen := map[uint64]bool{}; len(seen) < count; time.Sleep(10 * time.Millisecond) {
		seen[must(client.Get(ctx, lastKey)).Header.MemberId] = true
	}
}

// watch checks that a watch gets every revision up to that of lastKey.
func watch(client *clientv3.Client, revision int64, watching *sync.WaitGroup) {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(revision + 1), clientv3.WithCreatedNotify()}
	responses := clientv3.NewWatcher(client).Watch(context.Background(), prefix, options...)
	<-responses
	watching.Go(func() {
		for response := range responses {
			must(0, response.Err())
			for _, event := range response.Events {
				if revision++; event.Kv.ModRevision != revision {
					log.Fatalf("a watch got revision %d instead of %d", event.Kv.ModRevision, revision)
				}
				if string(event.Kv.Key) == lastKey {
					return
				}
			}
		}
		log.Fatal("a watch has ended")
	})
}

func keepLeases(client *clientv3.Client, count int) {
	ctx := context.Background()
	var leases []clientv3.LeaseID
	for range count {
		leases = append(leases, must(client.Grant(ctx, leaseSeconds)).ID)
	}
	for _, lease := range leases {
		renewals := must(clientv3.NewLease(client).KeepAlive(ctx, lease))
		<-renewals
		go func() {
			for range renewals {
			}
			log.Fatal("a lease is no longer renewed")
		}()
	}
}

func put(client *clientv3.Client, key string) error {
	ctx := context.Background()
	if *timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, *timeout)
		defer cancel()
	}
	if *reads {
		if _, err := client.Get(ctx, lastKey); err != nil {
			return err
		}
	}
	_, err := client.Put(ctx, key, "value")
	return err
}

// write starts each put on schedule, however many earlier ones are still waiting.
func write(client *clientv3.Client) result {
	stop, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	found := result{Failures: []failure{}}
	var lock sync.Mutex
	var puts sync.WaitGroup
	for start := time.Now(); stop.Err() == nil; found.Puts++ {
		time.Sleep(time.Until(start.Add(time.Duration(found.Puts) * time.Second / time.Duration(*rate))))
		key, began := fmt.Sprint(prefix, found.Puts), time.Now()
		puts.Go(func() {
			err := put(client, key)
			lock.Lock()
			defer lock.Unlock()
			found.Longest = max(found.Longest, time.Since(began).Seconds())
			if err != nil {
				found.Failures = append(found.Failures, failure{float64(began.UnixMicro()) / 1e6, err.Error()})
			}
		})
	}
	puts.Wait()
	return found
}
