package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A gateway is a source that uses JSON over HTTP/1.1, as APISIX does.
type gateway struct{ client *http.Client }

// A brokenConnection ends a watch without invalidating the run. etcd's client hides it, but HTTP cannot.
type brokenConnection struct{ error }

type jsonKeyValue struct {
	Key, Value  []byte
	Version     int64 `json:",string"`
	ModRevision int64 `json:"mod_revision,string"`
}

func (kv jsonKeyValue) message() *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: kv.Key, Value: kv.Value, Version: kv.Version, ModRevision: kv.ModRevision}
}

func newGateway() gateway {
	connect := func(ctx context.Context, _, _ string) (net.Conn, error) { return balance(ctx, *gateways) }
	return gateway{&http.Client{Transport: &http.Transport{TLSClientConfig: clientTLS, DialContext: connect}}}
}

func sharedRange() map[string]any {
	return map[string]any{"key": []byte(sharedPrefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(sharedPrefix))}
}

func (g gateway) post(ctx context.Context, path string, message any) (io.ReadCloser, error) {
	scheme := "http://"
	if clientTLS != nil {
		scheme = "https://"
	}
	first, _, _ := strings.Cut(*gateways, ",")
	body := bytes.NewReader(must(json.Marshal(message)))
	response, err := g.client.Do(must(http.NewRequestWithContext(ctx, http.MethodPost, scheme+first+path, body)))
	if err != nil {
		return nil, brokenConnection{err}
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	response.Body.Close()
	if err = fmt.Errorf("status %s", response.Status); response.StatusCode == http.StatusServiceUnavailable {
		return nil, brokenConnection{err}
	}
	return nil, err
}

func (g gateway) list(ctx context.Context, limit int64) (kvs []*mvccpb.KeyValue, revision int64, err error) {
	request := sharedRange()
	request["limit"] = limit
	body, err := g.post(ctx, "/v3/kv/range", request)
	if err != nil {
		return nil, 0, err
	}
	defer body.Close()
	// The connection is only used again if the body is read to its end.
	text, err := io.ReadAll(body)
	if err != nil {
		return nil, 0, err
	}
	var response struct {
		Header struct {
			Revision int64 `json:",string"`
		}
		Kvs []jsonKeyValue
	}
	err = json.Unmarshal(text, &response)
	for _, kv := range response.Kvs {
		kvs = append(kvs, kv.message())
	}
	return kvs, response.Header.Revision, err
}

func (g gateway) watch(ctx context.Context, revision int64, created func(), changed func(*mvccpb.KeyValue)) error {
	request := sharedRange()
	request["start_revision"] = revision
	body, err := g.post(ctx, "/v3/watch", map[string]any{"create_request": request})
	if err != nil {
		return err
	}
	defer body.Close()
	for lines := json.NewDecoder(body); ; {
		var line struct {
			Result struct {
				Created, Canceled bool
				CancelReason      string `json:"cancel_reason"`
				Events            []struct{ Kv jsonKeyValue }
			}
		}
		if err := lines.Decode(&line); err != nil {
			return brokenConnection{err}
		}
		if line.Result.Canceled {
			return fmt.Errorf("canceled: %s", line.Result.CancelReason)
		}
		if line.Result.Created {
			created()
		}
		for _, event := range line.Result.Events {
			changed(event.Kv.message())
		}
	}
}
