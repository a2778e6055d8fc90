package main

// The steps that measure reads: gets, lists, the hash and the backup.

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/snapshot"
	"go.uber.org/zap"
)

const (
	readers  = 64
	pageKeys = 10_000
)

func (w *workload) get(ctx context.Context) (figures, error) {
	var count atomic.Int64
	begin := time.Now()
	err := w.parallel(readers, func(_ int, client *clientv3.Client) error {
		for time.Since(begin) < *duration {
			key := keyOf(rand.IntN(*keyCount))
			response, err := client.Get(ctx, key)
			if err != nil {
				return err
			}
			if len(response.Kvs) != 1 || string(response.Kvs[0].Key) != key {
				return fmt.Errorf("%s is missing", key)
			}
			if err = w.expected.check(response.Kvs[0]); err != nil {
				return err
			}
			count.Add(1)
		}
		return nil
	})
	gets := float64(count.Load())
	return figures{"operations": gets, "per_second": gets / time.Since(begin).Seconds()}, err
}

func (w *workload) list(ctx context.Context) (figures, error) {
	return w.timeList(ctx, 0, w.expected)
}

// history changes a fifth of the keys, and then lists the revision before these changes.
func (w *workload) history(ctx context.Context) (figures, error) {
	before := slices.Clone(w.expected)
	revision, err := w.revision(ctx)
	if err == nil {
		err = w.putAll(ctx, rand.Perm(*keyCount)[:*keyCount/5])
	}
	if err != nil {
		return nil, err
	}
	return w.timeList(ctx, revision, before)
}

func (w *workload) timeList(ctx context.Context, revision int64, expected keyspace) (figures, error) {
	begin := time.Now()
	count, err := w.scan(ctx, revision, expected.check)
	if err == nil && count != len(expected) {
		err = fmt.Errorf("the list has %d keys instead of %d", count, len(expected))
	}
	return figures{"seconds": time.Since(begin).Seconds()}, err
}

// learnVersions takes the expected versions from the member, for a run without a state file.
func (w *workload) learnVersions() error {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	_, err := w.scan(ctx, 0, func(kv *mvccpb.KeyValue) error {
		number, err := numberOf(kv.Key)
		w.expected[number].version, w.expected[number].revision = kv.Version, kv.ModRevision
		return err
	}, clientv3.WithKeysOnly())
	return err
}

// scan visits all keys of one revision (0: the newest) in pages, and returns their number.
func (w *workload) scan(
	ctx context.Context, revision int64, visit func(*mvccpb.KeyValue) error, options ...clientv3.OpOption,
) (count int, err error) {
	options = append(options, clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix)), clientv3.WithLimit(pageKeys))
	last := []byte(prefix)
	for {
		page, err := w.clients[0].Get(ctx, string(last)+"\x00", append(options, clientv3.WithRev(revision))...)
		if err != nil {
			return count, err
		}
		for _, kv := range page.Kvs {
			if bytes.Compare(kv.Key, last) <= 0 {
				return count, fmt.Errorf("%s is listed after %s", kv.Key, last)
			}
			if err = visit(kv); err != nil {
				return count, err
			}
			last = kv.Key
		}
		count += len(page.Kvs)
		if !page.More {
			return count, nil
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
	}
}

// revision returns the member's revision, which must include all acknowledged writes.
func (w *workload) revision(ctx context.Context) (int64, error) {
	response, err := w.clients[0].Get(ctx, otherKey)
	if err != nil {
		return 0, err
	}
	if newest := w.expected.newestRevision(); response.Header.Revision < newest {
		return 0, fmt.Errorf("the member is at revision %d, but acknowledged %d", response.Header.Revision, newest)
	}
	return response.Header.Revision, nil
}

func (w *workload) hash(ctx context.Context) (figures, error) {
	revision, err := w.revision(ctx)
	if err != nil {
		return nil, err
	}
	begin := time.Now()
	response, err := w.clients[0].HashKV(ctx, *endpoint, 0)
	if err != nil {
		return nil, err
	}
	if response.HashRevision != revision {
		err = fmt.Errorf("the hash is of revision %d instead of %d", response.HashRevision, revision)
	}
	return figures{"seconds": time.Since(begin).Seconds()}, err
}

// backup does what `etcdctl snapshot save` does, and checks the file afterwards.
func (w *workload) backup(ctx context.Context) (figures, error) {
	directory, err := os.MkdirTemp(*backupDir, "backup-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(directory)
	path := filepath.Join(directory, "snapshot.db")
	begin := time.Now()
	if _, err = snapshot.SaveWithVersion(ctx, zap.NewNop(), w.config, path); err != nil {
		return nil, err
	}
	seconds := time.Since(begin).Seconds()
	size, err := w.checkBackup(path)
	return figures{"seconds": seconds, "bytes": float64(size)}, err
}

// checkBackup returns the size of a backup. It must have room for all values, and end with its SHA-256.
func (w *workload) checkBackup(path string) (int64, error) {
	file, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return 0, err
	}
	size, needed := info.Size(), int64(0)
	for number, key := range w.expected {
		needed += int64(len(valueOf(number, key.version)))
	}
	if size < needed {
		return size, fmt.Errorf("the backup has %d bytes, but the values need %d", size, needed)
	}
	digest := sha256.New()
	if _, err = io.CopyN(digest, file, size-sha256.Size); err != nil {
		return size, err
	}
	stored, err := io.ReadAll(file)
	if err == nil && !bytes.Equal(stored, digest.Sum(nil)) {
		err = fmt.Errorf("the backup has the SHA-256 %x, but ends with %x", digest.Sum(nil), stored)
	}
	return size, err
}
