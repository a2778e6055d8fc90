package main

// Sustained updates, as in Kubernetes: conditional puts, one watcher and periodic compaction.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	writers = 64
	// Maximum time between the last update and its event.
	watchTimeout = 30 * time.Second
)

func (w *workload) update(ctx context.Context) (figures, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first, err := w.revision(ctx)
	if err != nil {
		return nil, err
	}
	client, err := w.dial()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	events := client.Watch(ctx, prefix,
		clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(first+1), clientv3.WithCreatedNotify())
	if created := <-events; !created.Created || created.Err() != nil {
		return nil, fmt.Errorf("the watcher was not created: %v", created.Err())
	}
	seen := watcher{keys: slices.Clone(w.expected), revision: first}
	lastRevision, watched, compacted := make(chan int64, 1), make(chan error, 1), make(chan error, 1)
	go func() { watched <- seen.follow(events, lastRevision) }()

	var acknowledged atomic.Int64
	acknowledged.Store(first)
	begin := time.Now()
	go func() { compacted <- w.compactPeriodically(ctx, begin, first, &acknowledged) }()
	latencies, err := w.writeUntil(ctx, begin.Add(*duration), &acknowledged)
	end := time.Now()
	if err != nil {
		return nil, err
	}
	// Each update makes one revision.
	count := len(latencies)
	lastRevision <- first + int64(count)
	if err = <-watched; err == nil && !slices.Equal(seen.keys, w.expected) {
		err = errors.New("the events differ from the acknowledged updates")
	}
	lag := time.Since(end)
	if missed := first + int64(count) - seen.revision; missed > 0 {
		err = fmt.Errorf("the watcher missed %d of %d events: %w", missed, count, err)
	}
	slices.Sort(latencies)
	percentileMs := func(perMille int) float64 { return latencies[count*perMille/1000].Seconds() * 1000 }
	return figures{
		"operations":        float64(count),
		"per_second":        float64(count) / end.Sub(begin).Seconds(),
		"p50_ms":            percentileMs(500),
		"p99_ms":            percentileMs(990),
		"p999_ms":           percentileMs(999),
		"watch_lag_seconds": lag.Seconds(),
	}, errors.Join(err, <-compacted)
}

// writeUntil updates random keys, and returns the latencies. Each writer has its own keys, so no comparison may fail.
func (w *workload) writeUntil(ctx context.Context, end time.Time, acknowledged *atomic.Int64) ([]time.Duration, error) {
	count := min(writers, *keyCount)
	latencies := make([][]time.Duration, count)
	err := w.parallel(count, func(worker int, client *clientv3.Client) error {
		owned := (*keyCount - worker + count - 1) / count
		for {
			number := worker + count*rand.IntN(owned)
			key, revision := keyOf(number), w.expected[number].revision
			unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", revision)
			begin := time.Now()
			response, err := client.Txn(ctx).If(unchanged).Then(w.nextPut(number)).Else(clientv3.OpGet(key)).Commit()
			if err != nil {
				return err
			}
			now := time.Now()
			if !response.Succeeded {
				return fmt.Errorf("%s no longer has revision %d", key, revision)
			}
			latencies[worker] = append(latencies[worker], now.Sub(begin))
			w.expected.recordPut(number, response.Header.Revision)
			acknowledged.Store(response.Header.Revision)
			if now.After(end) {
				return nil
			}
		}
	})
	return slices.Concat(latencies...), err
}

// compactPeriodically compacts to the revision of one period before, until the updates end.
func (w *workload) compactPeriodically(
	ctx context.Context, begin time.Time, revision int64, acknowledged *atomic.Int64,
) error {
	for due := *compactEvery; due < *duration; due += *compactEvery {
		time.Sleep(time.Until(begin.Add(due)))
		current := acknowledged.Load()
		if err := w.compactTo(ctx, revision); err != nil {
			return fmt.Errorf("compaction to revision %d: %w", revision, err)
		}
		revision = current
	}
	return nil
}

// A watcher replays events on its own copy of the keyspace.
type watcher struct {
	keys     keyspace
	revision int64 // of the last correct event
}

// follow checks events until it has seen the revision that lastRevision delivers.
func (s *watcher) follow(events clientv3.WatchChan, lastRevision <-chan int64) error {
	var timeout <-chan time.Time
	for last := int64(0); last == 0 || s.revision < last; {
		select {
		case last = <-lastRevision:
			timeout = time.After(watchTimeout)
		case <-timeout:
			return fmt.Errorf("revision %d did not arrive within %v of the last update", s.revision+1, watchTimeout)
		case response, open := <-events:
			if !open || response.Canceled || response.Err() != nil {
				return fmt.Errorf("it was cancelled: %v", response.Err())
			}
			for _, event := range response.Events {
				if err := s.apply(event); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (s *watcher) apply(event *mvccpb.Event) error {
	next := s.revision + 1
	if event.Kv.GetModRevision() != next {
		return fmt.Errorf("revision %d came after %d", event.Kv.GetModRevision(), s.revision)
	}
	number, err := numberOf(event.Kv.Key)
	if err != nil {
		return err
	}
	if event.Type != mvccpb.PUT || string(event.PrevKv.GetKey()) != string(event.Kv.Key) {
		return fmt.Errorf("the event of revision %d is not a put with prev_kv", next)
	}
	if err = s.keys.check(event.PrevKv); err != nil {
		return fmt.Errorf("prev_kv: %w", err)
	}
	s.keys.recordPut(number, next)
	if err = s.keys.check(event.Kv); err == nil {
		s.revision = next
	}
	return err
}
