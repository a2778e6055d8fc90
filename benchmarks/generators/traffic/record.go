package main

import (
	"encoding/json"
	"net"
	"os"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

const (
	txnMethod   = "/etcdserverpb.KV/Txn"
	rangeMethod = "/etcdserverpb.KV/Range"
	grantMethod = "/etcdserverpb.Lease/LeaseGrant"
	watchMethod = "/etcdserverpb.Watch/Watch"
)

var bothWays = &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}

// An entry is a line of a recording: a unary call, a request on a watch stream, or the end of such a stream.
type entry struct {
	At          float64 // Unix time of the request
	Connection  string
	Method      string
	Request     []byte        `json:",omitempty"`
	Timeout     time.Duration `json:",omitempty"`
	NeedsLeader bool          `json:",omitempty"`
	Stream      int64         `json:",omitempty"`
	End         bool          `json:",omitempty"`

	// From the response.
	Revision  int64 `json:",omitempty"`
	Succeeded bool  `json:",omitempty"`
	Lease     int64 `json:",omitempty"`
}

// raw is a gRPC codec that leaves messages encoded.
type raw struct{}

func (raw) Name() string                        { return "proto" }
func (raw) Marshal(message any) ([]byte, error) { return message.([]byte), nil }
func (raw) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = data
	return nil
}

func decode[M proto.Message](data []byte, message M) M {
	check(proto.Unmarshal(data, message))
	return message
}

func now() float64 { return float64(time.Now().UnixMicro()) / 1e6 }

type recorder struct {
	members *grpc.ClientConn
	file    *os.File
	streams atomic.Int64
}

func record(path string) string {
	r := &recorder{
		members: connect(*endpoints).ActiveConnection(),
		file:    must(os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)),
	}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	pings := grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second})
	go grpc.NewServer(grpc.ForceServerCodec(raw{}), grpc.UnknownServiceHandler(r.forward), pings).Serve(listener)
	return "http://" + listener.Addr().String()
}

func (r *recorder) write(e entry) {
	must(r.file.Write(append(must(json.Marshal(e)), '\n')))
}

func (r *recorder) forward(_ any, client grpc.ServerStream) error {
	call := client.Context()
	from, _ := peer.FromContext(call)
	e := entry{At: now(), Connection: from.Addr.String()}
	e.Method, _ = grpc.Method(call)
	e.NeedsLeader = len(metadata.ValueFromIncomingContext(call, rpctypes.MetadataRequireLeaderKey)) > 0
	if deadline, ok := call.Deadline(); ok {
		e.Timeout = time.Until(deadline)
	}
	if e.Method == watchMethod {
		return r.watch(e, client)
	}
	if err := client.RecvMsg(&e.Request); err != nil {
		return err
	}
	var response []byte
	if err := r.members.Invoke(ctx, e.Method, e.Request, &response, grpc.ForceCodec(raw{})); err != nil {
		return err
	}
	switch e.Method {
	case txnMethod:
		result := decode(response, &pb.TxnResponse{})
		e.Revision, e.Succeeded = result.Header.Revision, result.Succeeded
	case grantMethod:
		e.Lease = decode(response, &pb.LeaseGrantResponse{}).ID
	}
	r.write(e)
	return client.SendMsg(response)
}

func (r *recorder) watch(e entry, client grpc.ServerStream) error {
	member, err := r.members.NewStream(client.Context(), bothWays, e.Method, grpc.ForceCodec(raw{}))
	if err != nil {
		return err
	}
	e.Stream = r.streams.Add(1)
	go func() {
		for !e.End {
			e.Request = nil
			e.End = client.RecvMsg(&e.Request) != nil || member.SendMsg(e.Request) != nil
			e.At = now()
			r.write(e)
		}
	}()
	for err == nil {
		var response []byte
		if err = member.RecvMsg(&response); err == nil {
			err = client.SendMsg(response)
		}
	}
	return err
}
