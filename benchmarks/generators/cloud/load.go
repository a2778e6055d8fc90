// Ways to send requests and to time them.

package main

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	timeout  = 5 * time.Second // A request that fails counts as this long.
	failures = "failed requests"
)

func seconds(full float64) time.Duration { return time.Duration(full * *scale * float64(time.Second)) }
func scaled(full int) int                { return max(1, int(float64(full)**scale)) }

type latencies []time.Duration

func (all latencies) report(name string) {
	slices.Sort(all)
	report(name+", median ms", all[len(all)/2].Seconds()*1000)
	report(name+", p99 ms", all[len(all)*99/100].Seconds()*1000)
}

// succeeded counts an error as a failed request.
func succeeded(err error) bool {
	if err != nil {
		report(failures, 1)
	}
	return err == nil
}

func timed(from time.Time, send request) time.Duration {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if !succeeded(send(limited)) {
		return timeout
	}
	return time.Since(from)
}

// sleepUntil avoids Go's timers, which may be a millisecond late.
func sleepUntil(due time.Time) {
	for time.Until(due) > 0 {
		left := unix.NsecToTimespec(time.Until(due).Nanoseconds())
		unix.Nanosleep(&left, nil)
	}
}

// atRate sends requests as a Poisson process, whether or not earlier ones have returned. Each is timed from the moment
// at which it was due, so a stall counts for every request that it delays.
func atRate(perSecond float64, duration time.Duration, send request) (all latencies) {
	var group sync.WaitGroup
	var lock sync.Mutex
	for next, end := time.Now(), time.Now().Add(duration); next.Before(end); {
		due := next
		sleepUntil(due)
		group.Go(func() {
			latency := timed(due, send)
			lock.Lock()
			defer lock.Unlock()
			all = append(all, latency)
		})
		next = due.Add(time.Duration(rand.ExpFloat64() / perSecond * float64(time.Second)))
	}
	group.Wait()
	return all
}

// mixed sends as many puts as gets, and reports both.
func mixed(label string, perSecond float64, duration time.Duration, at ...int) {
	together(
		func() { atRate(perSecond/2, duration, put(at...)).report("put " + label) },
		func() { atRate(perSecond/2, duration, get(at...)).report("get " + label) },
	)
}

// series sends one request after the other, with a pause before each.
func series(count int, pause time.Duration, send request) (all latencies) {
	for range count {
		time.Sleep(pause)
		all = append(all, timed(time.Now(), send))
	}
	return all
}

// fill stores about `count` values of `size` bytes.
func fill(count, size int) {
	const writers = 16
	parallel(writers, func() { series(max(1, count/writers), 0, putNoise(size, leader)) })
}

func together(works ...func()) {
	var group sync.WaitGroup
	for _, work := range works {
		group.Go(work)
	}
	group.Wait()
}

func parallel(count int, work func()) { together(slices.Repeat([]func(){work}, count)...) }

// meanwhile repeats `work` until the returned function is called.
func meanwhile(work func()) (stop func()) {
	var group sync.WaitGroup
	running, cancel := context.WithCancel(ctx)
	group.Go(func() {
		for running.Err() == nil {
			work()
		}
	})
	return func() {
		cancel()
		group.Wait()
	}
}
