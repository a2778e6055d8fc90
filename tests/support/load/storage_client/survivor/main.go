// Command survivor runs the commands on its standard input with etcd's Go client, and prints what it sees.
//
// It has the arguments, the commands and the output of tests/interop/survival/survivor.py.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// fewAttempts replaces the default of 100, so that wasted attempts show after seconds instead of ten minutes.
const fewAttempts = 8

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

type survivor struct {
	client    *clientv3.Client
	endpoints []string
}

func main() {
	library, endpoints := os.Args[1], strings.Split(os.Args[2], ",")
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 20 * time.Second}
	reconnect.Backoff.BaseDelay, reconnect.Backoff.MaxDelay = 500*time.Millisecond, 500*time.Millisecond
	// `spread` adds the other endpoints, so that the streams begin on the first one.
	config := clientv3.Config{
		Endpoints:   endpoints[:1],
		DialTimeout: time.Minute, // It also limits the first renewal of a lease.
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(reconnect)},
	}
	if library == "Go with few attempts" {
		config.MaxUnaryRetries = fewAttempts
	}
	one := survivor{must(clientv3.New(config)), endpoints}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		report := func(kind, text string) { fmt.Println(words[0], kind, strings.Join(strings.Fields(text), " ")) }
		go func() {
			if err := one.run(words[1], words[2:], report); err != nil {
				report("error", err.Error())
			} else {
				report("ok", "")
			}
		}()
	}
}

func (s survivor) run(command string, arguments []string, report func(kind, text string)) error {
	number := func(index int) int64 { return must(strconv.ParseInt(arguments[index], 10, 64)) }
	switch command {
	case "spread":
		s.client.SetEndpoints(s.endpoints...)
		return nil
	case "watch":
		return s.watch(arguments[0], number(1), arguments[2], report)
	case "lease":
		return s.keepLease(number(0), report)
	default:
		return s.call(command, time.Duration(number(0))*time.Second)
	}
}

func (s survivor) watch(key string, revision int64, stream string, report func(kind, text string)) error {
	ctx, watcher := context.Background(), s.client.Watcher
	switch stream {
	case "leader":
		ctx = clientv3.WithRequireLeader(ctx)
	case "own":
		watcher = clientv3.NewWatcher(s.client)
	}
	responses := watcher.Watch(ctx, key, clientv3.WithRev(revision))
	report("ok", "")
	for response := range responses {
		if err := response.Err(); err != nil {
			return err
		}
		if len(response.Events) == 0 {
			report("event", "")
		}
		for _, event := range response.Events {
			report("event", string(event.Kv.Value))
		}
	}
	return errors.New("the watch has ended")
}

func (s survivor) keepLease(ttl int64, report func(kind, text string)) error {
	ctx := context.Background()
	lease, err := s.client.Grant(ctx, ttl)
	if err != nil {
		return err
	}
	for range must(s.client.KeepAlive(ctx, lease.ID)) {
		report("ok", "")
	}
	return errors.New("the lease is lost")
}

func (s survivor) call(method string, timeout time.Duration) (err error) {
	ctx := context.Background()
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	if method == "put" {
		// The puts differ, and the gets are identical. A member cannot tell the attempts of identical calls apart.
		_, err = s.client.Put(ctx, "called", time.Now().String())
	} else {
		_, err = s.client.Get(ctx, "called")
	}
	return err
}
