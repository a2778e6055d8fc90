// The scenarios. Their targets are in benchmarks/scenarios/cloud.py.

package main

import (
	"context"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	usualSync  = 2 * ms
	zoneTrip   = 1 * ms // round trip between the zones of a region
	cityTrip   = 10 * ms
	regionTrip = 50 * ms
)

var scenarios = map[string]func(){
	"zones":           zones,
	"regions":         regions,
	"disks":           disks,
	"hiccups":         hiccups,
	"slow-leader":     func() { slowDisk(leader) },
	"slow-follower":   func() { slowDisk(lastFollower) },
	"stalls-leader":   func() { stallingDisk(leader) },
	"stalls-follower": func() { stallingDisk(lastFollower) },
	"import":          func() { bulkImport(40, 100*KB) },
	"import-large":    func() { bulkImport(1, 1500*KB) },
	"burst":           burst,
	"absence":         absence,
	"join":            joinRegistry,
	"join-random":     joinRandom,
	"new-client":      newClient,
	"costs":           costs,
}

func zones() {
	startCluster(usualSync, zoneTrip)
	oneClient(100, 5*ms)
	mixed("at 200/s", 200, seconds(3), members...)
}

func regions() {
	startCluster(usualSync, regionTrip)
	oneClient(7, regionTrip)
	atRate(200, seconds(3.5), get(members...)) // Lets a server adapt to the distance.
	mixed("at 200/s", 200, seconds(3), members...)
}

func disks() {
	startCluster(10*ms, zoneTrip)
	mixed("at 200/s", 200, seconds(4), members...)
}

// oneClient measures single requests. The pause lets all members finish the previous put.
func oneClient(count int, pause time.Duration) {
	series(scaled(count), pause, put(leader)).report("put at the leader")
	series(scaled(count), ms, get(leader)).report("get at the leader")
	series(scaled(count), pause, put(follower)).report("put at a follower")
	series(scaled(count), ms, get(follower)).report("get at a follower")
}

func hiccups() {
	startCluster(usualSync, zoneTrip)
	for _, m := range members {
		world.disk[m].lateOneIn, world.disk[m].late = 200, 50*ms
	}
	mixed("at 200/s", 200, seconds(12), members...)
}

func slowDisk(m int) {
	startCluster(usualSync, zoneTrip)
	world.disk[m].sync = 100 * ms
	thereAndElsewhere(m, seconds(5))
}

func stallingDisk(m int) {
	startCluster(usualSync, zoneTrip)
	stop := meanwhile(func() {
		time.Sleep(time.Second)
		stall(m, 700*ms)
		time.Sleep(2030 * ms) // The period is no multiple of a server's timers.
	})
	defer stop()
	thereAndElsewhere(m, seconds(5.8))
}

// thereAndElsewhere loads all members, and reports `m` apart from the others.
func thereAndElsewhere(m int, duration time.Duration) {
	renewal := renew(follower)
	together(
		func() { mixed("there", 70, duration, m) },
		func() { mixed("elsewhere", 130, duration, others(m)...) },
		func() { atRate(20, duration, renewal).report("renewal elsewhere") },
	)
}

// bulkImport keeps thin links full, with writers that wait for each response, while sessions renew their leases.
func bulkImport(writers, size int) {
	startCluster(usualSync, cityTrip)
	setPeerLinks(cityTrip, MB)
	var lost, written atomic.Int64
	for i := range 12 {
		session := must(concurrency.NewSession(connect(members[i%len(members)]), concurrency.WithTTL(5)))
		context.AfterFunc(session.Ctx(), func() { lost.Add(1) })
		time.Sleep(seconds(0.13)) // Spreads the renewals over their period.
	}
	began := time.Now()
	parallel(writers, func() {
		for time.Since(began) < seconds(10) {
			if succeeded(putNoise(size, leader)(ctx)) {
				written.Add(int64(size))
			} else {
				time.Sleep(100 * ms)
			}
		}
	})
	report("puts, MB/s", float64(written.Load())/MB/time.Since(began).Seconds())
	report("lost sessions", float64(lost.Load()))
}

// burst writes many values at once, and measures other requests for as long as the links need to carry them.
func burst() {
	const count, size, rate = 400, 100 * KB, 12500 * KB
	startCluster(usualSync, cityTrip)
	setPeerLinks(cityTrip, rate)
	writer, renewal := connect(leader), renew(follower)
	duration := seconds(float64(count*size) / rate)
	together(
		func() { atRate(30, duration, get(leader)).report("get at the leader") },
		func() { atRate(30, duration, get(follower)).report("get at a follower") },
		func() { atRate(10, duration, renewal).report("renewal") },
		func() {
			began := time.Now()
			parallel(scaled(count), func() {
				_, err := writer.Put(ctx, "burst", noise(size))
				succeeded(err)
			})
			report("all puts, s", time.Since(began).Seconds())
		},
	)
}

// absence restarts a member in another region, after it has missed a quarter of the data.
func absence() {
	const absent = lastFollower
	startCluster(0, 0)
	fill(scaled(2000), 100*KB)
	waitUntilServing(absent)
	kill(absent)
	fill(scaled(640), 100*KB)
	time.Sleep(seconds(2.5)) // Lets the others flush their stores and trim their logs.

	setSyncs(usualSync)
	setPeerLinks(zoneTrip, fastLink)
	for _, m := range others(absent) {
		setLink(m, absent, regionTrip, 125*MB)
	}
	before, began := peerBytes(absent), time.Now()
	var puts latencies
	stop := meanwhile(func() { puts = append(puts, atRate(50, 200*ms, put(leader))...) })
	start(absent)
	waitUntilServing(absent)
	report("until it serves, s", time.Since(began).Seconds())
	stop()
	report("sent to it, MB", (peerBytes(absent)-before)/MB)
	puts.report("put meanwhile")
}

// newClient connects and lists 1 MB, with the small flow-control windows of a new connection.
func newClient() {
	startCluster(usualSync, zoneTrip)
	fill(128, 10*KB)
	setLink(0, leader, 2*ms, fastLink)
	series(scaled(15), 0, func(ctx context.Context) error {
		client := connect(leader)
		defer client.Close()
		_, err := client.Get(ctx, writtenPrefix, clientv3.WithPrefix(), clientv3.WithLimit(100))
		return err
	}).report("first list")
}

// costs counts what clouds charge for.
func costs() {
	startCluster(usualSync, zoneTrip)
	time.Sleep(seconds(1))
	reportCosts("idle second", func() float64 {
		time.Sleep(seconds(2))
		return seconds(2).Seconds()
	})
	reportCosts("put at 10/s", func() float64 { return float64(len(series(scaled(40), 96*ms, put(leader)))) })
	reportCosts("put at 500/s", func() float64 {
		puts := atRate(500, seconds(3), put(members...))
		time.Sleep(seconds(2.2)) // Includes the flush of the store.
		return float64(len(puts))
	})
}

// reportCosts reports the use of the leader's disk and of all links between members, per unit that `work` returns.
func reportCosts(unit string, work func() float64) {
	diskBefore, sentBefore := world.disk[leader], peerBytes(members...)
	units := work()
	report(unit+", syncs", float64(world.disk[leader].syncs-diskBefore.syncs)/units)
	report(unit+", KB on disk", float64(world.disk[leader].bytes-diskBefore.bytes)/KB/units)
	report(unit+", KB between members", (peerBytes(members...)-sentBefore)/KB/units)
}
