package main

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

var (
	problems tally // failed checks, which invalidate the run
	retried  tally // errors after which a request was repeated

	renewals    atomic.Int64
	eventDelays histogram // from the start of a put until an agent has its event
	writeTimes  histogram // of the probe's puts, including retries
)

// begin starts a measurement. It keeps the problems, so that those between two measurements are reported too.
func begin(int64) any {
	renewals.Store(0)
	eventDelays.take()
	writeTimes.take()
	return nil
}

// report returns what has happened since begin.
func report(int64) any {
	return map[string]any{
		"renewals": renewals.Load(), "events": eventDelays.take(), "writes": writeTimes.take(),
		"problems": problems.take(), "retried": retried.take(),
	}
}

// A tally counts equal messages.
type tally struct {
	mutex  sync.Mutex
	counts map[string]int
}

func (t *tally) add(format string, values ...any) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.counts == nil {
		t.counts = map[string]int{}
	}
	t.counts[fmt.Sprintf("%.160s", fmt.Sprintf(format, values...))]++
}

func (t *tally) take() map[string]int {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	counts := t.counts
	t.counts = nil
	return counts
}

// bucketsPerE is the number of buckets for each factor of e, so that a bucket is 1% wide.
const bucketsPerE = 100

// A histogram counts durations by the logarithm of their nanoseconds.
type histogram [44 * bucketsPerE]atomic.Int64

type latencies struct {
	Count int64   `json:"count"`
	P50   float64 `json:"p50_ms"`
	P99   float64 `json:"p99_ms"`
	Max   float64 `json:"max_ms"`
}

func (h *histogram) add(duration time.Duration) {
	h[int(bucketsPerE*math.Log(float64(max(duration, 1))))].Add(1)
}

// take empties the histogram, and returns the upper bounds of the buckets that hold its percentiles.
func (h *histogram) take() (found latencies) {
	counts := make([]int64, len(h))
	for i := range h {
		counts[i] = h[i].Swap(0)
		found.Count += counts[i]
	}
	for percent, result := range map[int64]*float64{50: &found.P50, 99: &found.P99, 100: &found.Max} {
		for i, sum := 0, int64(0); 100*sum < percent*found.Count; i++ {
			sum += counts[i]
			*result = math.Round(math.Exp(float64(i+1)/bucketsPerE)/1e3) / 1e3
		}
	}
	return found
}
