// Command writer puts a new key every 50 ms. For each line on its standard input, it waits for another
// acknowledgement, looks for all acknowledged keys, and prints a report as a line of JSON.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	pause      = 50 * time.Millisecond
	putTimeout = 5 * time.Second // the default of etcdctl
	patience   = 5 * time.Minute
)

var (
	endpoint = flag.String("endpoint", "http://127.0.0.1:2379", "client URLs, separated by commas")
	prefix   = flag.String("prefix", "/writer/", "prefix of the keys")
	caFile   = flag.String("cacert", "", "CA bundle (PEM) used to verify an https:// endpoint")
	certFile = flag.String("cert", "", "client certificate (PEM)")
	keyFile  = flag.String("key", "", "private key of the client certificate (PEM)")
	user     = flag.String("user", "", "NAME:PASSWORD")
)

type report struct {
	Acknowledged int      `json:"acknowledged"`
	Errors       []string `json:"errors"`
	LongestGap   float64  `json:"longest_gap"` // seconds
	Lost         []string `json:"lost"`
}

func newReport() report { return report{Errors: []string{}, Lost: []string{}} }

func main() {
	flag.Parse()
	client := connect()
	requests := make(chan time.Time, 1)
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			requests <- time.Now()
		}
		os.Exit(0)
	}()

	revisions := map[string]int64{}
	current, last := newReport(), time.Now()
	var requested time.Time
	for number := 0; ; number++ {
		select {
		case requested = <-requests:
		case <-time.After(pause):
		}
		key := fmt.Sprintf("%s%08d", *prefix, number)
		ctx, cancel := context.WithTimeout(context.Background(), putTimeout)
		response, err := client.Put(ctx, key, key)
		cancel()
		if err != nil {
			current.Errors = append(current.Errors, err.Error())
			if !requested.IsZero() && time.Since(requested) > patience {
				log.Fatalf("no put succeeded for %v: %v", patience, err)
			}
			// The default backoff grows to two minutes, which would count as an outage of the cluster.
			client.ActiveConnection().ResetConnectBackoff()
			continue
		}
		revisions[key] = response.Header.Revision
		current.Acknowledged++
		current.LongestGap = max(current.LongestGap, time.Since(last).Seconds())
		if !requested.IsZero() {
			current.Lost = lost(client, revisions)
			if err := json.NewEncoder(os.Stdout).Encode(current); err != nil {
				log.Fatal(err)
			}
			current, requested = newReport(), time.Time{}
		}
		last = time.Now()
	}
}

func connect() *clientv3.Client {
	config := clientv3.Config{
		Endpoints:            strings.Split(*endpoint, ","),
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: putTimeout,
		Logger:               zap.NewNop(),
	}
	config.Username, config.Password, _ = strings.Cut(*user, ":")
	var err error
	if *caFile != "" {
		files := transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile}
		if config.TLS, err = files.ClientConfig(); err != nil {
			log.Fatal(err)
		}
	}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// lost returns the acknowledged keys that a linearizable read does not find with their value and revision.
func lost(client *clientv3.Client, revisions map[string]int64) []string {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	response, err := client.Get(ctx, *prefix, clientv3.WithPrefix())
	if err != nil {
		log.Fatalf("cannot read the keys: %v", err)
	}
	found := map[string]int64{}
	for _, pair := range response.Kvs {
		if string(pair.Value) == string(pair.Key) {
			found[string(pair.Key)] = pair.ModRevision
		}
	}
	keys := []string{}
	for key, revision := range revisions {
		if found[key] != revision {
			keys = append(keys, key)
		}
	}
	return keys
}
