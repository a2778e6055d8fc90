// Command fleet_client plays the clients of the fleet workload, and checks every response.
//
// It reads one command from each line of its input, a name and a number, and answers with a line of JSON.
// ../fleet.py sends the commands and controls the members. benchmarks/README.md describes the workload.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

var (
	endpoints = flag.String("endpoints", "127.0.0.1:2379", "host:port of each member for gRPC, separated by commas")
	gateways  = flag.String("gateways", "", "the same for the JSON gateway; if set, the agents use it")
	caFile    = flag.String("cacert", "", "CA bundle (PEM) used to verify the members; if set, connections use TLS")
	certFile  = flag.String("cert", "", "client certificate (PEM)")
	keyFile   = flag.String("key", "", "key of the client certificate (PEM)")
	password  = flag.String("password", "", "password of all users; if set, prepare enables authentication")
	ttl       = flag.Int64("ttl", 30, "TTL of each agent's lease, in seconds")
	joining   = flag.Int("joining", 100, "number of agents that join at the same time")
	patience  = flag.Duration("patience", 2*time.Minute, "time after which waiting or retrying fails")

	ctx       = context.Background()
	clientTLS *tls.Config
)

// A command returns its answer. It records a failed check in `problems`, and exits only if it cannot go on.
type command func(number int64) any

func main() {
	log.SetFlags(0)
	flag.Parse()
	// The clients share their CPUs with the members, so they trade memory for fewer garbage collections.
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(6 << 30)
	if *caFile != "" {
		files := transport.TLSInfo{TrustedCAFile: *caFile}
		clientTLS = must(files.ClientConfig())
		if *certFile != "" {
			// TLSInfo would read the certificate again for each handshake.
			clientTLS.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(*certFile, *keyFile))}
		}
	}
	var w writer
	var f fleet
	commands := map[string]command{
		"begin": begin, "report": report, "patience": setPatience,
		"prepare": w.prepare, "publish": w.publish, "probe": w.probe, "update": w.update, "status": w.status,
		"join": f.join, "list": f.list, "await-version": f.awaitVersion, "await-renewals": f.awaitRenewals,
		"connections": connectionStorm, "logins": loginStorm,
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name string
		var number int64
		if _, err := fmt.Sscan(lines.Text(), &name, &number); err != nil || commands[name] == nil {
			log.Fatalf("%q is not a command followed by a number", lines.Text())
		}
		must(0, json.NewEncoder(os.Stdout).Encode(commands[name](number)))
	}
}

// setPatience changes -patience, in seconds.
func setPatience(seconds int64) any {
	*patience = time.Duration(seconds) * time.Second
	return nil
}

// balance connects to a random member that accepts the connection, as a load balancer does.
func balance(ctx context.Context, addresses string) (conn net.Conn, err error) {
	members := strings.Split(addresses, ",")
	for _, i := range rand.Perm(len(members)) {
		if conn, err = new(net.Dialer).DialContext(ctx, "tcp", members[i]); err == nil {
			break
		}
	}
	return conn, err
}

// dial returns a client with one connection. It logs in as the user, if there is one and a password is set.
func dial(user string) *clientv3.Client {
	first, _, _ := strings.Cut(*endpoints, ",")
	config := clientv3.Config{Endpoints: []string{first}, TLS: clientTLS, Logger: zap.NewNop(), DialTimeout: *patience}
	config.Username, config.Password = user, *password
	config.DialOptions = []grpc.DialOption{
		// The default buffers take 64 KiB for each connection.
		grpc.WithReadBufferSize(4096),
		grpc.WithWriteBufferSize(4096),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return balance(ctx, *endpoints) }),
	}
	return retry("connect", func(context.Context) (*clientv3.Client, error) { return clientv3.New(config) })
}

// retry repeats a request until it succeeds, as a careful application would. It exits after -patience.
func retry[T any](what string, request func(context.Context) (T, error)) T {
	// Unlike a deadline, a cancellation adds no header to the requests.
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(*patience, cancel).Stop()
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		response, err := request(limited)
		if err == nil {
			return response
		}
		retried.add("%s: %v", what, err)
		if limited.Err() != nil {
			log.Fatalf("%s has not succeeded in %v: %v", what, *patience, retried.take())
		}
		time.Sleep(pause/2 + rand.N(pause))
	}
}

// parallel calls work with each number below total, at most width at a time, and waits for all calls.
func parallel(total, width int, work func(int)) {
	var workers sync.WaitGroup
	var next atomic.Int64
	for range min(total, width) {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < total; i = int(next.Add(1)) - 1 {
				work(i)
			}
		})
	}
	workers.Wait()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
