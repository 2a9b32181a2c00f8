package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// load is a protocol and a level of concurrency.
type load struct {
	protocol    string // http1, http2 or grpc; or download, upload or paced, over HTTP/1.1
	connections int
	streams     int // concurrent requests on each connection
	size        int // of the body of a download or an upload, in bytes
}

func (l load) String() string {
	name := fmt.Sprintf("%s %dx%d", l.protocol, l.connections, l.streams)
	if l.size > 0 {
		name += fmt.Sprintf(", %d KB", l.size/1000)
	}
	return name
}

// pacedRate is the total of a paced load, in requests per second.
const pacedRate = 5000

// browserHeaders are the flags with which wrk and h2load send what a browser does.
var browserHeaders = []string{
	"-H", "User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36",
	"-H", "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", "-H", "Accept-Language: en-US,en;q=0.9",
	"-H", "Accept-Encoding: gzip, deflate, br", "-H", "Cookie: session=4f2a9c1e8b7d6a5f; theme=dark",
}

// loadResult is the result of one run of a load generator.
type loadResult struct {
	requests int64         // completed, including failures
	errors   int64         // failed connections and requests
	elapsed  time.Duration // length of the run
	p50, p99 time.Duration // request latency
}

// Sizes of the backends' response bodies, in bytes.
const (
	httpResponseSize = 200
	grpcResponseSize = 7
)

// run applies the load to p for d, which is a whole number of seconds. It writes temporary files to dir.
func (l load) run(ctx context.Context, dir string, p *proxy, d time.Duration) (loadResult, error) {
	switch l.protocol {
	case "http1", "download", "upload":
		return l.wrk(ctx, dir, p, d)
	case "paced":
		pace := []string{"--h1", "--rps", fmt.Sprint(pacedRate / l.connections), "http://" + httpHost + "/"}
		return l.h2load(ctx, dir, p, d, httpResponseSize, slices.Concat(browserHeaders, pace)...)
	case "http2":
		return l.h2load(ctx, dir, p, d, httpResponseSize, slices.Concat(browserHeaders, []string{"https://" + httpHost + "/"})...)
	default:
		emptyMessage := make([]byte, 5)
		if err := os.WriteFile(filepath.Join(dir, "request"), emptyMessage, 0o644); err != nil {
			return loadResult{}, err
		}
		return l.h2load(ctx, dir, p, d, grpcResponseSize, "--data", "request",
			"-H", "content-type: application/grpc", "-H", "te: trailers",
			"https://"+grpcHost+"/grpc.health.v1.Health/Check")
	}
}

// summaryScript makes wrk print machine-readable results. It adds no per-request work.
const summaryScript = `
function done(summary, latency, requests)
  local e, ns = summary.errors, 1000
  io.write(string.format("\nfigures %d %d %d %d %d\n",
    summary.requests, e.connect + e.read + e.write + e.status + e.timeout,
    summary.duration * ns, latency:percentile(50) * ns, latency:percentile(99) * ns))
end
`

func (l load) wrk(ctx context.Context, dir string, p *proxy, d time.Duration) (r loadResult, err error) {
	script, text, path := filepath.Join(dir, "summary.lua"), summaryScript, p.path
	switch l.protocol {
	case "download":
		path = fmt.Sprint("size/", l.size)
	case "upload":
		text += fmt.Sprintf("wrk.method = 'POST'\nwrk.body = string.rep('x', %d)\n", l.size)
	}
	if err := os.WriteFile(script, []byte(text), 0o644); err != nil {
		return r, err
	}
	out, err := runCommand(ctx, dir, "wrk", slices.Concat(browserHeaders, []string{
		"-t", fmt.Sprint(min(2, l.connections)), "-c", fmt.Sprint(l.connections), "-d", fmt.Sprint(d.Seconds()), "-s", script,
		"-H", "Host: " + httpHost, "http://" + p.http + "/" + path,
	})...)
	if err != nil {
		return r, err
	}
	_, figures, _ := strings.Cut(out, "\nfigures ")
	if _, err := fmt.Sscan(figures, &r.requests, &r.errors, &r.elapsed, &r.p50, &r.p99); err != nil {
		return r, fmt.Errorf("cannot parse wrk output: %w\n%s", err, out)
	}
	return r, nil
}

// h2loadSummary matches the output of a run, and captures the protocol and the total size of the response bodies.
var h2loadSummary = regexp.MustCompile(`(?s)Application protocol: (\S+)\n.*\((\d+)\) data`)

func (l load) h2load(
	ctx context.Context, dir string, p *proxy, d time.Duration, responseSize int64, request ...string,
) (loadResult, error) {
	log := filepath.Join(dir, "h2load.log")
	defer os.Remove(log) // h2load appends to an existing file
	address, protocol := p.https, "h2"
	if l.protocol == "paced" {
		address, protocol = p.http, "http/1.1"
	}
	args := []string{
		"-c", fmt.Sprint(l.connections), "-m", fmt.Sprint(l.streams), "-D", fmt.Sprint(d.Seconds()),
		"--connect-to", address, "--tls13-ciphers", "TLS_AES_128_GCM_SHA256", "--log-file", log,
	}
	out, err := runCommand(ctx, dir, "h2load", append(args, request...)...)
	if err != nil {
		return loadResult{}, err
	}
	summary := h2loadSummary.FindStringSubmatch(out)
	if summary == nil || summary[1] != protocol {
		return loadResult{}, fmt.Errorf("h2load did not use %s:\n%s", protocol, out)
	}
	r, err := readRequestLog(log)
	if err != nil {
		return r, fmt.Errorf("cannot read h2load's log: %w\n%s", err, out)
	}
	// A failed gRPC call has status 200, but no body.
	received, err := strconv.ParseInt(summary[2], 10, 64)
	r.errors = max(r.errors, r.requests-received/responseSize)
	r.elapsed = d
	return r, err
}

// readRequestLog summarizes the file in which h2load records the status and latency of each request.
func readRequestLog(file string) (r loadResult, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return r, err
	}
	var latencies []time.Duration
	for line := range strings.Lines(string(text)) {
		var start, status, micros int64
		if _, err := fmt.Sscan(line, &start, &status, &micros); err != nil {
			return r, err
		}
		if status != 200 {
			r.errors++
		}
		latencies = append(latencies, time.Duration(micros)*time.Microsecond)
	}
	if len(latencies) == 0 {
		return r, errors.New("no request completed")
	}
	slices.Sort(latencies)
	r.requests = int64(len(latencies))
	r.p50, r.p99 = latencies[r.requests/2], latencies[r.requests*99/100]
	return r, nil
}
