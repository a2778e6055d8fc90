package main

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const agentUser = "agent"

// A writer changes the shared prefix, and measures how long writes take.
type writer struct {
	client             *clientv3.Client
	publishing, probes schedule
}

// prepare writes the shared keys, and enables authentication if a password is set.
func (w *writer) prepare(int64) any {
	w.client = dial("")
	for _, key := range sharedKeys {
		w.put(key, newValue())
	}
	if *password != "" {
		for _, name := range []string{"root", agentUser} {
			must(w.client.UserAdd(ctx, name, *password))
			must(w.client.RoleAdd(ctx, name))
			must(w.client.UserGrantRole(ctx, name, name))
		}
		readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
		must(w.client.RoleGrantPermission(ctx, agentUser, "/fleet/", "/fleet0", readWrite))
		must(w.client.AuthEnable(ctx))
		w.client.Close()
		w.client = dial("root")
	}
	return nil
}

func (w *writer) put(key, value string) {
	retry("put", func(ctx context.Context) (*clientv3.PutResponse, error) { return w.client.Put(ctx, key, value) })
}

// update changes the live key once.
func (w *writer) update(int64) any {
	w.put(liveKey, newValue())
	return nil
}

// publish starts this many updates a second, however long they take. 0 ends them, and waits for the last one.
func (w *writer) publish(rate int64) any {
	w.publishing.set(rate, func(running *sync.WaitGroup) { running.Go(func() { w.update(0) }) })
	return nil
}

// probe starts up to this many timed puts a second, one at a time. 0 ends them, and waits for the last one.
func (w *writer) probe(rate int64) any {
	w.probes.set(rate, func(*sync.WaitGroup) {
		began := time.Now()
		w.put(probeKey, "")
		writeTimes.add(time.Since(began))
	})
	return nil
}

// status returns the version of the live key, the number of agents whose keys exist, the leader and its term.
func (w *writer) status(int64) any {
	live := retry("get", func(ctx context.Context) (*clientv3.GetResponse, error) { return w.client.Get(ctx, liveKey) })
	registered := retry("count", func(ctx context.Context) (*clientv3.GetResponse, error) {
		return w.client.Get(ctx, agentPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	})
	// Client.Status would open another connection, and log in again.
	maintenance := clientv3.RetryMaintenanceClient(w.client, w.client.ActiveConnection())
	raft := retry("status", func(ctx context.Context) (*pb.StatusResponse, error) {
		return maintenance.Status(ctx, &pb.StatusRequest{})
	})
	return map[string]any{
		"version": live.Kvs[0].Version, "registered": registered.Count, "leader": raft.Leader, "term": raft.RaftTerm,
	}
}

// A schedule calls a function at a fixed rate.
type schedule struct {
	stop    chan struct{}
	running sync.WaitGroup
}

// set waits for the calls so far, and starts new ones unless the rate is 0. They may add goroutines to wait for.
func (s *schedule) set(rate int64, call func(*sync.WaitGroup)) {
	if s.stop != nil {
		close(s.stop)
		s.running.Wait()
		s.stop = nil
	}
	if rate == 0 {
		return
	}
	s.stop = make(chan struct{})
	s.running.Go(func() {
		for ticks := time.Tick(time.Second / time.Duration(rate)); ; {
			call(&s.running)
			select {
			case <-ticks:
			case <-s.stop:
				return
			}
		}
	})
}
