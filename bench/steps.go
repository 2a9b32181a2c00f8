package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"time"
)

// sagaSteps lists the steps of a deploy in order.
var sagaSteps = []string{"queue", "install", "instances", "ready", "routes", "finalize"}

// stepTimes collects durations in milliseconds, keyed by step name.
type stepTimes map[string][]float64

// progress is one message of the WatchDeployment stream, as JSON.
type progress struct {
	Steps []struct {
		Step, State, Duration string
		StartedAt             time.Time
	}
	Result *struct{ Outcome string }
}

// read fetches and records the step durations of the finished deploy with the given generation.
func (s stepTimes) read(ctx context.Context, p *cluster, generation int) error {
	body, err := p.watch(ctx, generation)
	if err != nil {
		return err
	}
	defer body.Close()
	elapsed := map[string]time.Duration{}
	for {
		m, err := readDeployProgress(body)
		if err != nil {
			return fmt.Errorf("cannot watch the deployment: %w", err)
		}
		for _, one := range m.Steps {
			if d, err := time.ParseDuration(one.Duration); err == nil && one.State == "done" {
				elapsed[one.Step] = d
			}
		}
		if m.Result != nil {
			break
		}
	}
	for step, d := range elapsed {
		s[step] = append(s[step], float64(d)/float64(time.Millisecond))
	}
	return nil
}

// watch streams the progress of the "bench" service's deploy with the given generation.
func (p *cluster) watch(ctx context.Context, generation int) (io.ReadCloser, error) {
	body := addEnvelope(fmt.Appendf(nil, `{"service":"bench","generation":%d}`, generation))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://api/fairlead.v1.ServiceAPIService/WatchDeployment", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/connect+json")
	req.Header.Set("Connect-Protocol-Version", "1")
	resp, err := p.apiClient().Do(req)
	if err != nil {
		return nil, fmt.Errorf("cannot watch the deployment: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		resp.Body.Close()
		return nil, fmt.Errorf("cannot watch the deployment: %s", resp.Status)
	}
	return resp.Body, nil
}

// apiClient returns an HTTP client that connects to the cluster's API socket.
func (p *cluster) apiClient() *http.Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", filepath.Join(p.data, "api.sock"))
	}
	return &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
}

// addEnvelope prepends the Connect stream header: one byte of flags and a four-byte length.
func addEnvelope(message []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
}

func readDeployProgress(r io.Reader) (progress, error) {
	var prefix [5]byte
	if _, err := io.ReadFull(r, prefix[:]); err != nil {
		return progress{}, err
	}
	b := make([]byte, binary.BigEndian.Uint32(prefix[1:]))
	if _, err := io.ReadFull(r, b); err != nil {
		return progress{}, err
	}
	if prefix[0]&2 != 0 { // end-of-stream message, which carries any error
		return progress{}, errors.New(string(b))
	}
	var m progress
	err := json.Unmarshal(b, &m)
	return m, err
}

func (s stepTimes) table() table {
	t := table{head: []string{"step", "median", "longest"}}
	for _, step := range sagaSteps {
		if all := s[step]; len(all) > 0 {
			t.addRow(step, fmt.Sprintf("%.0f ms", median(all)), fmt.Sprintf("%.0f ms", slices.Max(all)))
		}
	}
	return t
}
