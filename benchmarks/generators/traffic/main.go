// Command traffic records and replays the requests of a Kubernetes API server, and measures the delay of watch events.
//
// It reads one command from each line of its input, and prints a line of JSON for each. It exits if a check fails.
//
//	record FILE      start a proxy that appends all requests to FILE, and print its URL
//	load FILE        read a recording, and open its connections
//	play TIME        send the requests that were recorded before TIME, at their pace
//	rush TIME        the same without pauses, and without the reads
//	delay FROM TO N  put N values through the URL FROM, and print the median delay of their events at the URL TO
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	endpoints    = flag.String("endpoints", "", "URLs of the members, separated by commas")
	certificates = flag.String("certificates", "", "a folder with ca.crt, tls.crt and tls.key")

	ctx = context.Background()
)

const patience = time.Minute

func main() {
	log.SetFlags(0)
	flag.Parse()
	var p *player
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var answer any
		switch words := strings.Split(input.Text(), "\t"); words[0] {
		case "record":
			answer = record(words[1])
		case "load":
			p = load(words[1])
		case "play", "rush":
			answer = p.play(must(strconv.ParseFloat(words[1], 64)), words[0] == "play")
		case "delay":
			answer = delay(connect(words[1]), connect(words[2]), must(strconv.Atoi(words[3])))
		default:
			log.Fatalf("unknown command %q", words[0])
		}
		check(json.NewEncoder(os.Stdout).Encode(answer))
	}
}

// connect returns a client with the settings of the API server's. Its calls go to each of the URLs in turn.
func connect(urls string) *clientv3.Client {
	file := func(name string) string { return filepath.Join(*certificates, name) }
	settings := must(transport.TLSInfo{TrustedCAFile: file("ca.crt")}.ClientConfig())
	settings.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(file("tls.crt"), file("tls.key")))}
	client := must(clientv3.New(clientv3.Config{
		Endpoints:            strings.Split(urls, ","),
		TLS:                  settings,
		DialTimeout:          patience,
		DialKeepAliveTime:    30 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		Logger:               zap.NewNop(),
	}))
	client.ActiveConnection().Connect()
	return client
}

// delay returns the median time in ms from the start of a put to its event, at the size and rate of status updates.
func delay(writer, watcher *clientv3.Client, count int) float64 {
	const key = "/delay"
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	events := watcher.Watch(limited, key, clientv3.WithCreatedNotify(), clientv3.WithPrevKV())
	<-events
	var times []float64
	for range count {
		time.Sleep(25 * time.Millisecond)
		begin := time.Now()
		done := make(chan error, 1)
		go func() {
			_, err := writer.Put(limited, key, strings.Repeat("x", 3000))
			done <- err
		}()
		if response := <-events; len(response.Events) != 1 {
			log.Fatalf("a put has %d events: %v", len(response.Events), response.Err())
		}
		times = append(times, time.Since(begin).Seconds()*1000)
		check(<-done)
	}
	slices.Sort(times)
	return times[count/2]
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
