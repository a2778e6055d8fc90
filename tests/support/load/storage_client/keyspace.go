package main

// The keys and values of the workload. A value follows from its key and version, so checking it is one comparison.

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	prefix   = "/registry/pods/default/" // followed by 8 hexadecimal digits, which makes 31 bytes
	otherKey = "/registry/other"
	// Multiplication by scatter permutes the 32-bit numbers, and multiplication by gather reverses that.
	scatter, gather uint32 = 0x9e3779b1, 0x0e8b2f51
	// Values are slices of one random string. It is so long that the values in a block of a store rarely overlap.
	poolBytes = 64 << 20
)

var pool = func() string {
	random := make([]byte, poolBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	return string(random)
}()

// keyOf returns the key with a number. Consecutive numbers are far apart in the order of the keys.
func keyOf(number int) string {
	var digits [4]byte
	binary.BigEndian.PutUint32(digits[:], uint32(number)*scatter)
	return prefix + hex.EncodeToString(digits[:])
}

func numberOf(key []byte) (int, error) {
	var digits [4]byte
	if len(key) == len(prefix)+2*len(digits) && strings.HasPrefix(string(key), prefix) {
		_, err := hex.Decode(digits[:], key[len(prefix):])
		if number := int(binary.BigEndian.Uint32(digits[:]) * gather); err == nil && number < *keyCount {
			return number, nil
		}
	}
	return 0, fmt.Errorf("%q is not one of the %d keys of the workload", key, *keyCount)
}

func valueOf(number int, version int64) string {
	var random rand.PCG
	random.Seed(uint64(number), uint64(version))
	size := uint64(*valueBytes/2) + random.Uint64()%uint64(*valueBytes+1)
	offset := random.Uint64() % (poolBytes - size)
	return pool[offset : offset+size]
}

// checkValue returns the number of a key, or an error if its value does not belong to its version.
func checkValue(kv *mvccpb.KeyValue) (int, error) {
	number, err := numberOf(kv.GetKey())
	if err == nil && string(kv.Value) != valueOf(number, kv.Version) {
		err = fmt.Errorf("%s has a wrong value in version %d", kv.Key, kv.Version)
	}
	return number, err
}

// keyspace holds the last acknowledged write of each key, by number. A missing key has version 0.
type keyspace []struct{ version, revision int64 }

const recordBytes = 16 // of one key in the state file

func newKeyspace(count int) keyspace { return make(keyspace, count) }

func (k keyspace) recordPut(number int, revision int64) {
	k[number].version++
	k[number].revision = revision
}

// check returns an error unless kv is the last acknowledged write of its key.
func (k keyspace) check(kv *mvccpb.KeyValue) error {
	number, err := checkValue(kv)
	if want := k[number]; err == nil && (kv.Version != want.version || kv.ModRevision != want.revision) {
		err = fmt.Errorf("%s has version %d of revision %d, but version %d was written in revision %d",
			kv.Key, kv.Version, kv.ModRevision, want.version, want.revision)
	}
	return err
}

func (k keyspace) missing() (numbers []int) {
	for number, key := range k {
		if key.version == 0 {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

func (k keyspace) newestRevision() (newest int64) {
	for _, key := range k {
		newest = max(newest, key.revision)
	}
	return newest
}

func (k keyspace) load(path string) error {
	data, err := os.ReadFile(path)
	if len(data) > len(k)*recordBytes {
		return fmt.Errorf("%s has %d keys: raise -keys", path, len(data)/recordBytes)
	}
	for number := range len(data) / recordBytes {
		record := data[number*recordBytes:]
		k[number].version = int64(binary.BigEndian.Uint64(record))
		k[number].revision = int64(binary.BigEndian.Uint64(record[8:]))
	}
	return err
}

func (k keyspace) save(path string) error {
	if path == "" {
		return nil
	}
	data := make([]byte, 0, len(k)*recordBytes)
	for _, key := range k {
		data = binary.BigEndian.AppendUint64(data, uint64(key.version))
		data = binary.BigEndian.AppendUint64(data, uint64(key.revision))
	}
	return os.WriteFile(path, data, 0o600)
}
