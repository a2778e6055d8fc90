package main

import (
	"cmp"
	"context"
	"encoding/json"
	"log"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

const rushedAtOnce = 16

// A step is an entry with its state in the replay.
type step struct {
	entry
	after    *step // the previous transaction on the same key
	done     chan struct{}
	revision int64 // of the response in the replay, which may order concurrent writes differently
}

type player struct {
	steps   []*step // those that remain, by time
	at      float64
	clients map[string]*grpc.ClientConn
	streams map[int64]chan *step
	writes  map[int64]*step // by recorded revision
	grants  map[int64]*step // by lease ID
}

func load(path string) *player {
	p := &player{
		clients: map[string]*grpc.ClientConn{},
		streams: map[int64]chan *step{},
		writes:  map[int64]*step{},
		grants:  map[int64]*step{},
	}
	var txns []*step
	for lines := json.NewDecoder(must(os.Open(path))); lines.More(); {
		s := &step{done: make(chan struct{})}
		check(lines.Decode(&s.entry))
		switch s.Method {
		case "": // the start and end of a phase
			continue
		case txnMethod:
			txns = append(txns, s)
		case grantMethod:
			p.grants[s.Lease] = s
		}
		if s.Succeeded {
			p.writes[s.Revision] = s
		}
		if p.clients[s.Connection] == nil {
			p.clients[s.Connection] = connect(*endpoints).ActiveConnection()
		}
		p.steps = append(p.steps, s)
	}
	chain(txns)
	slices.SortStableFunc(p.steps, func(a, b *step) int { return cmp.Compare(a.At, b.At) })
	return p
}

// chain makes the transactions on each key run in the recorded order, so that the same ones win a conflict.
func chain(txns []*step) {
	rank := func(s *step) int64 {
		if s.Succeeded {
			return 2 * s.Revision
		}
		return 2*s.Revision + 1
	}
	slices.SortFunc(txns, func(a, b *step) int { return cmp.Compare(rank(a), rank(b)) })
	last := map[string]*step{}
	for _, s := range txns {
		key := string(decode(s.Request, &pb.TxnRequest{}).Compare[0].Key)
		if s.after = last[key]; s.after != nil {
			s.At = max(s.At, s.after.At+1e-6)
		}
		last[key] = s
	}
}

// play sends the requests that were recorded before a time, and returns the mean latency of their transactions in ms.
func (p *player) play(until float64, paced bool) float64 {
	begin := time.Now()
	wait := func(at float64) {
		if paced {
			time.Sleep(time.Until(begin.Add(time.Duration((at - p.at) * float64(time.Second)))))
		}
	}
	var calls sync.WaitGroup
	var txns, spent atomic.Int64
	room := make(chan struct{}, rushedAtOnce)
	for ; len(p.steps) > 0 && p.steps[0].At < until; p.steps = p.steps[1:] {
		s := p.steps[0]
		wait(s.At)
		switch {
		case s.Method == watchMethod:
			if p.streams[s.Stream] == nil {
				p.streams[s.Stream] = make(chan *step, len(p.steps))
				go p.watch(s, p.streams[s.Stream])
			}
			p.streams[s.Stream] <- s
		case paced:
			calls.Go(func() {
				if latency := p.call(s); s.Method == txnMethod {
					txns.Add(1)
					spent.Add(int64(latency))
				}
			})
		case s.Method != rangeMethod:
			room <- struct{}{}
			calls.Go(func() {
				p.call(s)
				<-room
			})
		}
	}
	calls.Wait()
	wait(until)
	p.at = until
	return time.Duration(spent.Load()/max(txns.Load(), 1)).Seconds() * 1000
}

// revision waits for the write with a recorded revision, and returns its revision in the replay.
func (p *player) revision(recorded int64) int64 {
	if write := p.writes[recorded]; write != nil {
		<-write.done
		return write.revision
	}
	return recorded
}

// request waits for the steps on which a step depends, and returns its request with the revisions of the replay.
func (p *player) request(s *step) []byte {
	var message proto.Message
	switch s.Method {
	case txnMethod:
		txn := decode(s.Request, &pb.TxnRequest{})
		if s.after != nil {
			<-s.after.done
		}
		if target, ok := txn.Compare[0].TargetUnion.(*pb.Compare_ModRevision); ok {
			target.ModRevision = p.revision(target.ModRevision)
		}
		if grant := p.grants[txn.Success[0].GetRequestPut().GetLease()]; grant != nil {
			<-grant.done
		}
		message = txn
	case rangeMethod:
		read := decode(s.Request, &pb.RangeRequest{})
		read.Revision = p.revision(read.Revision)
		message = read
	case grantMethod:
		grant := decode(s.Request, &pb.LeaseGrantRequest{})
		grant.ID = s.Lease
		message = grant
	case watchMethod:
		watch := decode(s.Request, &pb.WatchRequest{})
		if create := watch.GetCreateRequest(); create != nil {
			create.StartRevision = p.revision(create.StartRevision-1) + 1
		}
		message = watch
	default:
		return s.Request
	}
	return must(proto.Marshal(message))
}

func (s *step) context() (context.Context, context.CancelFunc) {
	call := ctx
	if s.NeedsLeader {
		call = clientv3.WithRequireLeader(call)
	}
	if s.Timeout > 0 {
		// The members see a deadline as they did then, but a profiler may slow them down.
		return context.WithTimeout(call, max(s.Timeout, patience))
	}
	return context.WithCancel(call)
}

// call makes a unary call, and returns its latency.
func (p *player) call(s *step) time.Duration {
	defer close(s.done)
	request := p.request(s)
	call, cancel := s.context()
	defer cancel()
	var response []byte
	begin := time.Now()
	check(p.clients[s.Connection].Invoke(call, s.Method, request, &response, grpc.ForceCodec(raw{}), grpc.WaitForReady(true)))
	latency := time.Since(begin)
	if s.Method == txnMethod {
		result := decode(response, &pb.TxnResponse{})
		if s.revision = result.Header.Revision; result.Succeeded != s.Succeeded {
			key := decode(request, &pb.TxnRequest{}).Compare[0].Key
			log.Fatalf("a transaction on %s has succeeded=%t, unlike in the recording", key, result.Succeeded)
		}
	}
	return latency
}

// watch opens the stream of a step, and sends the requests of all its steps.
func (p *player) watch(first *step, steps <-chan *step) {
	call, cancel := first.context()
	defer cancel()
	stream := must(p.clients[first.Connection].NewStream(call, bothWays, watchMethod, grpc.ForceCodec(raw{}), grpc.WaitForReady(true)))
	go func() {
		for {
			var response []byte
			err := stream.RecvMsg(&response)
			if call.Err() != nil {
				return
			}
			check(err)
		}
	}()
	for s := <-steps; !s.End; s = <-steps {
		check(stream.SendMsg(p.request(s)))
	}
}
