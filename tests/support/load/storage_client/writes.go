package main

// The steps that write or remove many keys at once.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	fillers    = 8
	putsPerTxn = 50
)

// fill writes the missing keys in random order.
func (w *workload) fill(ctx context.Context) (figures, error) {
	numbers := w.expected.missing()
	rand.Shuffle(len(numbers), func(i, j int) { numbers[i], numbers[j] = numbers[j], numbers[i] })
	begin := time.Now()
	err := w.putAll(ctx, numbers)
	return figures{"operations": float64(len(numbers)), "seconds": time.Since(begin).Seconds()}, err
}

// putAll writes the next version of the keys with these distinct numbers.
func (w *workload) putAll(ctx context.Context, numbers []int) error {
	return w.parallel(fillers, func(worker int, client *clientv3.Client) error {
		for first := worker * putsPerTxn; first < len(numbers); first += fillers * putsPerTxn {
			batch := numbers[first:min(first+putsPerTxn, len(numbers))]
			puts := make([]clientv3.Op, len(batch))
			for i, number := range batch {
				puts[i] = w.nextPut(number)
			}
			response, err := client.Txn(ctx).Then(puts...).Commit()
			if err != nil {
				return err
			}
			if len(response.Responses) != len(batch) {
				return fmt.Errorf("%d puts got %d responses", len(batch), len(response.Responses))
			}
			for _, number := range batch {
				w.expected.recordPut(number, response.Header.Revision)
			}
		}
		return nil
	})
}

func (w *workload) nextPut(number int) clientv3.Op {
	return clientv3.OpPut(keyOf(number), valueOf(number, w.expected[number].version+1))
}

// compact discards all history, and waits until the member has removed it.
func (w *workload) compact(ctx context.Context) (figures, error) {
	revision, err := w.revision(ctx)
	if err != nil {
		return nil, err
	}
	begin := time.Now()
	err = w.compactTo(ctx, revision, clientv3.WithCompactPhysical())
	return figures{"seconds": time.Since(begin).Seconds()}, err
}

func (w *workload) compactTo(ctx context.Context, revision int64, options ...clientv3.CompactOption) error {
	_, err := w.clients[0].Compact(ctx, revision, options...)
	if errors.Is(err, rpctypes.ErrCompacted) {
		// An earlier step has compacted this revision, and nothing was written since.
		return nil
	}
	return err
}

// deleteAll deletes all keys with one request, and measures the slowest put of another client.
func (w *workload) deleteAll(ctx context.Context) (figures, error) {
	var done atomic.Bool
	var pause, took time.Duration
	err := w.parallel(2, func(worker int, client *clientv3.Client) error {
		if worker == 0 {
			for !done.Load() {
				begin := time.Now()
				if _, err := client.Put(ctx, otherKey, "value"); err != nil {
					return err
				}
				pause = max(pause, time.Since(begin))
			}
			return nil
		}
		defer done.Store(true)
		begin := time.Now()
		response, err := client.Delete(ctx, prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		took = time.Since(begin)
		clear(w.expected)
		if response.Deleted != int64(*keyCount) {
			return fmt.Errorf("%d of %d keys were deleted", response.Deleted, *keyCount)
		}
		// A member may write the deletion to its store after it has responded, and delay puts then.
		time.Sleep(*duration / 8)
		return nil
	})
	if err != nil {
		return nil, err
	}
	left, err := w.clients[0].Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err == nil && left.Count != 0 {
		err = fmt.Errorf("%d keys are left", left.Count)
	}
	return figures{"pause_seconds": pause.Seconds(), "seconds": took.Seconds()}, err
}
