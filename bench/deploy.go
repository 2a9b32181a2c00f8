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

const (
	minReady          = 3 * time.Second        // how long a new instance must stay ready (--min-ready)
	maxDeployOverhead = 300 * time.Millisecond // target for a deploy's duration beyond minReady
	deployCount       = 11
)

// benchDeploy measures the wall-clock time of successive `fairlead deploy` commands.
func benchDeploy(ctx context.Context, b *bench) (*section, error) {
	program, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	p, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer p.close()
	var overhead []float64
	elapsed := stepTimes{}
	for n := range deployCount {
		startedAt := time.Now()
		if _, err := p.deploy(ctx, program, n); err != nil {
			return nil, err
		}
		overhead = append(overhead, float64(time.Since(startedAt)-minReady)/float64(time.Millisecond))
		if err := elapsed.recordDeploy(ctx, p, n+1); err != nil {
			return nil, err
		}
	}
	t := newTargetTable()
	t.addResult("deploy time excluding the 3 s readiness period, median of 11", fmt.Sprintf("%.0f ms", median(overhead)), "≤ "+formatMillis(maxDeployOverhead), median(overhead) <= float64(maxDeployOverhead.Milliseconds()))
	t.addResult("slowest deploy", fmt.Sprintf("%.0f ms", slices.Max(overhead)), "≤ "+formatMillis(maxDeployOverhead), slices.Max(overhead) <= float64(maxDeployOverhead.Milliseconds()))
	return &section{tables: []table{t, elapsed.table()}, notes: []string{
		"Wall-clock time of the command. The first deploy uploads the executable (2 MB) and creates the service; the others create a revision.",
	}}, nil
}

// sagaSteps lists the steps of a deploy in order.
var sagaSteps = []string{"queue", "install", "instances", "ready", "routes", "finalize"}

// stepTimes collects durations in milliseconds, keyed by step name.
type stepTimes map[string][]float64

// deployProgress is one message of the WatchDeployment stream, as JSON.
type deployProgress struct {
	Steps []struct {
		Step, State, Duration string
		StartedAt             time.Time
	}
	Result *struct{ Outcome string }
}

// recordDeploy fetches and records the step durations of the finished deploy with the given generation.
func (s stepTimes) recordDeploy(ctx context.Context, p *cluster, generation int) error {
	body, err := p.watchDeploy(ctx, generation)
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

// watchDeploy streams the progress of the "bench" service's deploy with the given generation.
func (c *cluster) watchDeploy(ctx context.Context, generation int) (io.ReadCloser, error) {
	body := addEnvelope(fmt.Appendf(nil, `{"service":"bench","generation":%d}`, generation))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://api/fairlead.v1.ServiceAPIService/WatchDeployment", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/connect+json")
	req.Header.Set("Connect-Protocol-Version", "1")
	resp, err := c.apiClient().Do(req)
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
func (c *cluster) apiClient() *http.Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", filepath.Join(c.data, "api.sock"))
	}
	return &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
}

// addEnvelope prepends the Connect stream header: one byte of flags and a four-byte length.
func addEnvelope(message []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
}

func readDeployProgress(r io.Reader) (deployProgress, error) {
	var prefix [5]byte
	if _, err := io.ReadFull(r, prefix[:]); err != nil {
		return deployProgress{}, err
	}
	b := make([]byte, binary.BigEndian.Uint32(prefix[1:]))
	if _, err := io.ReadFull(r, b); err != nil {
		return deployProgress{}, err
	}
	if prefix[0]&2 != 0 { // end-of-stream message, which carries any error
		return deployProgress{}, errors.New(string(b))
	}
	var m deployProgress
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
