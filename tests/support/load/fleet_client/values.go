package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	sharedPrefix = "/fleet/shared/" // what all agents list and watch
	agentPrefix  = "/fleet/agents/" // a key for each agent, attached to its lease
	probeKey     = "/fleet/probe"
	keyCount     = 200
	valueBytes   = 500
	timeBytes    = 8
)

var (
	sharedKeys = makeKeys()
	liveKey    = sharedKeys[keyCount-1] // the only one that changes, so its versions number the events
	filler     = makeFiller()
)

func makeKeys() (keys [keyCount]string) {
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%08d", sharedPrefix, i)
	}
	return keys
}

// makeFiller returns incompressible bytes, which are the same in every process.
func makeFiller() []byte {
	random := make([]byte, valueBytes-timeBytes)
	must(rand.NewChaCha8([32]byte{}).Read(random))
	return random
}

// newValue returns the current time, followed by the filler.
func newValue() string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano()))) + string(filler)
}

// intact returns whether a key-value pair has this key, and a value from newValue.
func intact(kv *mvccpb.KeyValue, key string) bool {
	return string(kv.Key) == key && len(kv.Value) == valueBytes && bytes.Equal(kv.Value[timeBytes:], filler)
}

func age(value []byte) time.Duration {
	return time.Since(time.Unix(0, int64(binary.BigEndian.Uint64(value))))
}
