// The scenarios in which a new member gets a snapshot.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const joiner = lastFollower

// joinRegistry adds a member to a real /registry over 100 Mbit/s: with its history, and again after a compaction.
func joinRegistry() {
	startWithoutJoiner()
	revision := fillRegistry(scaled(250 * MB))
	join("with history", 12500*KB)
	removeJoiner()
	must(clients[leader].Compact(ctx, revision, clientv3.WithCompactPhysical()))
	must(clients[leader].Defragment(ctx, clientURL(leader)))
	join("compacted", 12500*KB)
}

// joinRandom adds a member to a store that cannot be compressed, over a fast link.
func joinRandom() {
	startWithoutJoiner()
	fill(scaled(2000), 100*KB)
	join("random", fastLink)
}

func startWithoutJoiner() {
	// Otherwise etcd would send its whole log, which has few but large entries.
	server = append(server, "--snapshot-catchup-entries=10")
	startCluster(0, 0)
	server = append(server, "--initial-cluster-state=existing")
	removeJoiner()
}

// fillRegistry writes copies of the recording until they exceed a size, and returns the last revision.
//
// Each copy is complete before the next begins. Even when compacted, it is larger than the window of `zstd -1`, so the
// copies do not compress against each other.
func fillRegistry(size int) (revision int64) {
	var changes []struct{ Key, Value []byte }
	check(json.Unmarshal(must(os.ReadFile(*registryFile)), &changes))
	batch := []clientv3.Op{}
	keys := map[string]bool{}
	commit := func() {
		revision = must(clients[leader].Txn(ctx).Then(batch...).Commit()).Header.Revision
		batch, keys = nil, map[string]bool{}
	}
	for number := 0; size > 0; number++ {
		for _, change := range changes {
			key := fmt.Sprintf("/%d%s", number, change.Key)
			if keys[key] || len(batch) == 32 { // A transaction may change a key only once.
				commit()
			}
			operation := clientv3.OpPut(key, string(change.Value))
			if len(change.Value) == 0 {
				operation = clientv3.OpDelete(key)
			}
			batch, keys[key] = append(batch, operation), true
			size -= len(change.Value)
		}
	}
	commit()
	return revision
}

func removeJoiner() {
	id := status(joiner).Header.MemberId
	kill(joiner)
	changeMembers(func(ctx context.Context) error {
		_, err := clients[leader].MemberRemove(ctx, id)
		return err
	})
	check(os.RemoveAll(name(joiner)))
}

// join starts the new member, whose links carry `rate` bytes per second.
func join(label string, rate int64) {
	changeMembers(func(ctx context.Context) error {
		_, err := clients[leader].MemberAdd(ctx, []string{peerURL(joiner)})
		return err
	})
	time.Sleep(3 * time.Second) // Lets the leader flush its store.
	files := fmt.Sprintf("find %s -type f -path '*/store/*' -o -path '*/snap/db'", name(leader))
	compressed := must(exec.Command("sh", "-c", files+" | xargs cat | zstd -1").Output())
	report(label+", store after zstd -1, MB", float64(len(compressed))/MB)

	setSyncs(usualSync)
	setPeerLinks(zoneTrip, rate)
	before, began := peerBytes(joiner), time.Now()
	start(joiner)
	waitUntilServing(joiner)
	report(label+", until it serves, s", time.Since(began).Seconds())
	report(label+", sent to it, MB", (peerBytes(joiner)-before)/MB)
}

// changeMembers repeats a request, because servers refuse it until their members have been connected for a while.
func changeMembers(change request) {
	for began := time.Now(); ; time.Sleep(200 * ms) {
		if err := change(ctx); err == nil {
			return
		} else if time.Since(began) > time.Minute {
			log.Fatal(err)
		}
	}
}
