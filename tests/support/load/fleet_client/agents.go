package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A source reads the shared prefix, with gRPC or through the JSON gateway.
type source interface {
	// list returns all key-value pairs, and the revision at which they were read. No limit is ever reached.
	list(ctx context.Context, limit int64) ([]*mvccpb.KeyValue, int64, error)
	// watch calls created and then changed for each event from the revision on, until the client gives up.
	watch(ctx context.Context, revision int64, created func(), changed func(*mvccpb.KeyValue)) error
}

type fleet struct{ agents []*agent }

// join starts this many agents. Each registers, lists the shared prefix, and watches it.
func (f *fleet) join(count int64) any {
	f.agents = make([]*agent, count)
	parallel(len(f.agents), *joining, func(i int) {
		a := &agent{stopWatch: func() {}}
		if *gateways != "" {
			a.source = newGateway()
			a.renewed.Store(math.MaxInt64)
		} else {
			client := dial(agentUser)
			a.source = grpcSource{client}
			a.register(client, i)
		}
		a.list(0)
		f.agents[i] = a
	})
	return nil
}

// list lets all agents at once list the shared prefix, and replace their watch with one from that revision.
// If distinct is 1, each request has its own limit, so that no two can share a response.
func (f *fleet) list(distinct int64) any {
	parallel(len(f.agents), len(f.agents), func(i int) { f.agents[i].list(distinct * int64(keyCount+i)) })
	return nil
}

// awaitVersion waits until every agent has the events up to this version of the live key.
func (f *fleet) awaitVersion(version int64) any {
	f.await("an agent lacks events", func(a *agent) bool { return a.version.Load() >= version })
	return nil
}

// awaitRenewals waits until every agent has renewed its lease after this time, in nanoseconds since the epoch.
func (f *fleet) awaitRenewals(since int64) any {
	f.await("an agent does not renew its lease", func(a *agent) bool { return a.renewed.Load() > since })
	return nil
}

func (f *fleet) await(problem string, done func(*agent) bool) {
	waiting, deadline := slices.DeleteFunc(slices.Clone(f.agents), done), time.Now().Add(*patience)
	for len(waiting) > 0 && time.Now().Before(deadline) {
		time.Sleep(20 * time.Millisecond)
		waiting = slices.DeleteFunc(waiting, done)
	}
	for range waiting {
		problems.add("%s", problem)
	}
}

type agent struct {
	source
	version   atomic.Int64 // of the live key
	renewed   atomic.Int64 // time of the last renewal; the maximum if none is expected
	stopWatch func()
}

// register puts the agent's key with a lease that it keeps renewing.
func (a *agent) register(client *clientv3.Client, number int) {
	lease := retry("grant", func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return client.Grant(ctx, *ttl)
	})
	responses := must(client.KeepAlive(ctx, lease.ID))
	go func() {
		for range responses {
			renewals.Add(1)
			a.renewed.Store(time.Now().UnixNano())
		}
		problems.add("an agent has lost its lease")
		a.renewed.Store(math.MaxInt64)
	}()
	retry("register", func(ctx context.Context) (*clientv3.PutResponse, error) {
		return client.Put(ctx, fmt.Sprint(agentPrefix, number), "up", clientv3.WithLease(lease.ID))
	})
}

func (a *agent) list(limit int64) {
	known, revision := a.version.Load(), int64(0)
	kvs := retry("list", func(ctx context.Context) (kvs []*mvccpb.KeyValue, err error) {
		kvs, revision, err = a.source.list(ctx, limit)
		return kvs, err
	})
	if !slices.EqualFunc(kvs, sharedKeys[:], intact) {
		problems.add("a list is wrong")
	} else if version := kvs[keyCount-1].Version; version < known {
		problems.add("a list is older than an event")
	} else {
		a.stopWatch()
		a.watch(version, revision)
	}
}

// watch follows the changes after a revision, at which the live key had this version. It returns when the watcher
// exists. A watch that ends is opened again, so that the step can still be measured.
func (a *agent) watch(version, revision int64) {
	a.version.Store(version)
	watching, cancel := context.WithCancel(ctx)
	created, stopped := make(chan struct{}), make(chan struct{})
	a.stopWatch = func() { cancel(); <-stopped }
	go func() {
		defer close(stopped)
		onCreated := sync.OnceFunc(func() { close(created) })
		for {
			err := a.source.watch(watching, revision+1, onCreated, func(kv *mvccpb.KeyValue) {
				revision = kv.ModRevision
				a.check(kv)
			})
			if watching.Err() != nil {
				return
			}
			if _, broken := err.(brokenConnection); broken {
				retried.add("watch: the connection broke")
			} else {
				problems.add("a watch has ended: %v", err)
			}
			time.Sleep(time.Second/2 + rand.N(time.Second))
		}
	}()
	select {
	case <-created:
	case <-time.After(*patience):
		problems.add("a watch was not created")
	}
}

func (a *agent) check(kv *mvccpb.KeyValue) {
	if !intact(kv, liveKey) {
		problems.add("an event is wrong")
		return
	}
	eventDelays.add(age(kv.Value))
	if a.version.Swap(kv.Version) != kv.Version-1 {
		problems.add("an event is missing or repeated")
	}
}

type grpcSource struct{ client *clientv3.Client }

func (s grpcSource) list(ctx context.Context, limit int64) ([]*mvccpb.KeyValue, int64, error) {
	response, err := s.client.Get(ctx, sharedPrefix, clientv3.WithPrefix(), clientv3.WithLimit(limit))
	if err != nil {
		return nil, 0, err
	}
	return response.Kvs, response.Header.Revision, nil
}

func (s grpcSource) watch(ctx context.Context, revision int64, created func(), changed func(*mvccpb.KeyValue)) (err error) {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithCreatedNotify()}
	for response := range s.client.Watch(ctx, sharedPrefix, options...) {
		if err = response.Err(); err == nil {
			created()
		}
		for _, event := range response.Events {
			changed(event.Kv)
		}
	}
	return err
}
