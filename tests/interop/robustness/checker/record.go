package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

// patience is the timeout of steps that must succeed after the faults.
const patience = time.Minute

var kinds = map[string]traffic.Traffic{
	"EtcdPut":                traffic.EtcdPut,
	"EtcdPutDeleteLease":     traffic.EtcdPutDeleteLease,
	"EtcdDelete":             traffic.EtcdDelete,
	"Kubernetes":             traffic.Kubernetes,
	"KubernetesCreateDelete": traffic.KubernetesCreateDelete,
}

// record sends traffic until its input ends, and then replaces the directory with the reports of all clients.
//
// It answers each line of input with the time in nanoseconds, on the clock of the reports.
func record(log *zap.Logger, arguments []string) error {
	flags := flag.NewFlagSet("record", flag.ExitOnError)
	name := flags.String("traffic", "", "kind of traffic, as etcd names it")
	list := flags.String("endpoints", "", "endpoints of all members, separated by commas")
	profile := traffic.KeyValueMedium
	flags.Float64Var(&profile.MaximalQPS, "rate", profile.MaximalQPS, "maximum requests per second")
	flags.IntVar(&profile.MemberClientCount, "member-clients", profile.MemberClientCount, "clients that use one member")
	flags.IntVar(&profile.ClusterClientCount, "cluster-clients", profile.ClusterClientCount, "clients that use all members")
	flags.DurationVar(&traffic.RequestTimeout, "timeout", traffic.RequestTimeout, "timeout of requests")
	flags.Parse(arguments)
	kind, endpoints := kinds[*name], strings.Split(*list, ",")
	if kind == nil {
		return fmt.Errorf("unknown traffic %q", *name)
	}

	ctx, began, ids := context.Background(), time.Now(), identity.NewIDProvider()
	clients, watchers := client.NewSet(ids, began), client.NewSet(ids, began)
	if err := traffic.CheckEmptyDatabaseAtStart(ctx, log, endpoints, clients); err != nil {
		return err
	}
	lastRevision, watched := make(chan int64, 1), make(chan error, 1)
	go func() {
		watched <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: log, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	}()
	stop, err := startTraffic(ctx, log, kind, profile, endpoints, clients)
	if err != nil {
		return err
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(time.Since(began).Nanoseconds())
	}
	stop()

	if err := writeLast(endpoints, clients); err != nil {
		return fmt.Errorf("no write succeeds after the faults: %w", err)
	}
	lastRevision <- report.OperationsMaxRevision(clients.Reports())
	select {
	case err = <-watched:
	case <-time.After(patience):
		err = context.DeadlineExceeded
	}
	if err != nil {
		return fmt.Errorf("the watchers of the members did not reach the last write: %w", err)
	}
	saved, err := report.NewTestReport(log, flags.Arg(0), nil, &report.TrafficDetail{ExpectUniqueRevision: kind.ExpectUniqueRevision()})
	if err != nil {
		return err
	}
	saved.SetClientReports(slices.Concat(clients.Reports(), watchers.Reports()))
	if err := saved.SaveEtcdData(); err != nil {
		return err
	}
	return compareHashes(endpoints)
}

// startTraffic starts the clients that read, write, watch and compact. It returns a function that stops them.
func startTraffic(ctx context.Context, log *zap.Logger, kind traffic.Traffic, profile traffic.KeyValue, endpoints []string, clients *client.ClientSet) (func(), error) {
	var running sync.WaitGroup
	finish := make(chan struct{})
	// etcd allows a burst of 1,000 requests, which would be most of a short run.
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.MemberClientCount)
	keys, objects := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	err := traffic.SimulateKeyValueTraffic(ctx, &running, &profile, endpoints, clients, kind, traffic.RunTrafficLoopParam{
		QPSLimiter:                         limiter,
		IDs:                                clients.IdentityProvider(),
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
		KeyStore:                           keys,
		Storage:                            objects,
		Finish:                             finish,
	})
	if err != nil {
		return nil, err
	}
	watch := traffic.WatchDefault
	watch.MemberClientCount, watch.ClusterClientCount = profile.MemberClientCount, profile.ClusterClientCount
	err = traffic.SimulateWatchTraffic(ctx, &running, &watch, endpoints, clients, kind, traffic.RunWatchLoopParam{
		Config: watch, QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish, Logger: log,
	})
	if err != nil {
		return nil, err
	}
	compactor, err := clients.NewClient(endpoints)
	if err != nil {
		return nil, err
	}
	running.Go(func() {
		for !compact(ctx, kind, compactor, finish) {
		}
	})
	return func() {
		close(finish)
		running.Wait()
	}, nil
}

// compact runs etcd's loop of compactions, and returns false if it has to be started again.
//
// The loop draws a revision between its last compaction and the revision in Status. It panics if that range is empty,
// as it is while a restarted member catches up.
func compact(ctx context.Context, kind traffic.Traffic, compactor *client.RecordingClient, finish <-chan struct{}) (finished bool) {
	defer func() {
		if problem := recover(); problem != nil && problem != "invalid argument to Int63n" {
			panic(problem)
		}
	}()
	kind.RunCompactLoop(ctx, compactor, traffic.RunCompactLoopParam{Period: traffic.CompactionDefault.Period, Finish: finish})
	return true
}

// writeLast ends the history with a successful write, which the checks require.
func writeLast(endpoints []string, clients *client.ClientSet) error {
	last, err := clients.NewClient(endpoints)
	if err != nil {
		return err
	}
	return until(func(ctx context.Context) error {
		_, err := last.Put(ctx, "tombstone", strconv.Itoa(clients.IdentityProvider().NewRequestID()))
		return err
	})
}

// member is as much of a process of etcd as the comparison of hashes uses.
type member struct {
	e2e.EtcdProcess
	endpoint string
}

func (m member) EndpointsGRPC() []string { return []string{m.endpoint} }

// compareHashes waits until HashKV is equal on all members. A request that timed out may still be on its way.
func compareHashes(endpoints []string) error {
	var cluster e2e.EtcdProcessCluster
	for _, endpoint := range endpoints {
		cluster.Procs = append(cluster.Procs, member{endpoint: endpoint})
	}
	return until(func(ctx context.Context) error { return client.CheckEndOfTestHashKV(ctx, &cluster) })
}

// until repeats an attempt until it succeeds. After `patience`, it returns the first error.
func until(attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	first := attempt(ctx)
	for err := first; err != nil; err = attempt(ctx) {
		select {
		case <-ctx.Done():
			return first
		case <-time.After(100 * time.Millisecond):
		}
	}
	return nil
}
