// Command storage_client runs steps of the storage workload against a member, and checks every response.
//
// It prints one line of JSON for each step. benchmarks/README.md describes the steps.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	connections  = 4
	readyTimeout = time.Minute
	stepTimeout  = 15 * time.Minute // in addition to -duration
)

var (
	endpoint     = flag.String("endpoint", "http://127.0.0.1:2379", "client URL of the member")
	caFile       = flag.String("cacert", "", "CA bundle (PEM) used to verify an https:// endpoint")
	keyCount     = flag.Int("keys", 500_000, "number of keys")
	valueBytes   = flag.Int("value-bytes", 3000, "mean size of a value; sizes range from 0.5 to 1.5 times this")
	duration     = flag.Duration("duration", 40*time.Second, "duration of get and update; delete goes on for an eighth of it")
	compactEvery = flag.Duration("compact-every", 10*time.Second, "time between compactions during update")
	stateFile    = flag.String("state", "", "file that keeps the expected versions between runs (default: ask the member)")
	backupDir    = flag.String("backup-dir", os.TempDir(), "directory for the temporary file of backup")
)

// figures are the results of a step. Each name includes its unit.
type figures map[string]float64

// A step may return figures together with an error. They then help with debugging, but do not count.
type step func(*workload, context.Context) (figures, error)

var steps = map[string]step{
	"fill":    (*workload).fill,
	"get":     (*workload).get,
	"list":    (*workload).list,
	"update":  (*workload).update,
	"history": (*workload).history,
	"compact": (*workload).compact,
	"hash":    (*workload).hash,
	"backup":  (*workload).backup,
	"delete":  (*workload).deleteAll,
}

type workload struct {
	config   clientv3.Config
	clients  []*clientv3.Client // one for each connection
	expected keyspace
}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "Usage: storage_client [flags] STEP...")
		fmt.Fprintln(os.Stderr, "Steps: fill get list update history compact hash backup delete")
		flag.PrintDefaults()
	}
	flag.Parse()
	valid := flag.NArg() > 0 && *keyCount > 0 && *valueBytes > 1 && *compactEvery > 0
	for _, name := range flag.Args() {
		valid = valid && steps[name] != nil
	}
	if !valid {
		flag.Usage()
		os.Exit(2)
	}
	// The client shares its CPUs with the member, so it trades memory for fewer garbage collections.
	debug.SetGCPercent(400)
	if err := run(flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(names []string) error {
	w, err := connect()
	if err != nil {
		return err
	}
	for _, name := range names {
		if err = w.runStep(name); err != nil {
			break
		}
	}
	// Acknowledged writes have happened even if a check failed.
	return errors.Join(err, w.expected.save(*stateFile))
}

func connect() (*workload, error) {
	w := &workload{config: clientv3.Config{Endpoints: []string{*endpoint}, Logger: zap.NewNop()}}
	var err error
	if *caFile != "" {
		if w.config.TLS, err = (transport.TLSInfo{TrustedCAFile: *caFile}).ClientConfig(); err != nil {
			return nil, err
		}
	}
	for range connections {
		client, err := w.dial()
		if err != nil {
			return nil, err
		}
		w.clients = append(w.clients, client)
	}
	w.expected = newKeyspace(*keyCount)
	if err = w.expected.load(*stateFile); errors.Is(err, os.ErrNotExist) {
		err = w.learnVersions()
	}
	return w, err
}

// dial returns a client whose connection is established, so that no step measures a handshake.
func (w *workload) dial() (*clientv3.Client, error) {
	client, err := clientv3.New(w.config)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	if _, err = client.Get(ctx, otherKey); err != nil {
		return nil, fmt.Errorf("cannot read from %s: %w", *endpoint, err)
	}
	return client, nil
}

func (w *workload) runStep(name string) error {
	if name != "fill" && len(w.expected.missing()) > 0 {
		return fmt.Errorf("%d of %d keys are missing: run fill first", len(w.expected.missing()), *keyCount)
	}
	// Unlike a deadline, a cancellation adds no header to the requests.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer time.AfterFunc(*duration+stepTimeout, cancel).Stop()
	before := cpuSeconds()
	found, err := steps[name](w, ctx)
	if found != nil {
		found["client_cpu_seconds"] = cpuSeconds() - before
		line := map[string]any{"step": name, "valid": err == nil, "figures": found}
		err = errors.Join(err, json.NewEncoder(os.Stdout).Encode(line))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// parallel runs count workers, spread over the connections, and returns the first error after all have ended.
func (w *workload) parallel(count int, work func(worker int, client *clientv3.Client) error) error {
	results := make(chan error)
	for worker := range count {
		go func() { results <- work(worker, w.clients[worker%connections]) }()
	}
	var first error
	for range count {
		if err := <-results; first == nil {
			first = err
		}
	}
	return first
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
