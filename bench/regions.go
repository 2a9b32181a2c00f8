package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// Targets for failover between regions.
const (
	maxSignalDelay    = 5 * time.Second
	maxPeerWithdrawal = time.Second // plus linkDelay
	linkDelay         = 50 * time.Millisecond
	manyClients       = 100
)

// benchRegions runs two regions, and measures an evacuation, replication and the region signal.
func benchRegions(ctx context.Context, b *bench) (*section, error) {
	var cleanup cleanups
	defer cleanup.run()
	r, err := b.startRegions(ctx, &cleanup)
	if err != nil {
		return nil, err
	}
	t := newTargetTable()
	if err := r.measureReplication(ctx, b, &t); err != nil {
		return nil, err
	}
	if err := r.startLoad(ctx, b, &cleanup); err != nil {
		return nil, err
	}
	if err := r.measureShiftBack(ctx, b, &t); err != nil {
		return nil, err
	}
	if err := r.measureSignal(ctx, b, &t); err != nil {
		return nil, err
	}
	return &section{tables: []table{t}, notes: []string{
		fmt.Sprintf("Two regions on loopback, with %s of delay in each direction between their control planes. A gateway client, "+
			"the Go resolver and Envoy each send up to 200 requests per second in eu.", linkDelay),
		"Times include starting the command. A share is within its cap if it exceeds it by less than three standard errors. " +
			"`TestRegions_PartitionFailsNoRequest` covers partitions.",
	}}, nil
}

// measureReplication withdraws an instance in us, and waits for the resolvers in eu to receive that.
func (r *twoRegions) measureReplication(ctx context.Context, b *bench, t *table) error {
	var delays []time.Duration
	var clients []*resolver.Resolver
	var bytes []int64
	rounds := min(b.runs, 5) // a user may add 10 overrides in 10 minutes
	for _, n := range []int{1, manyClients} {
		for len(clients) < n {
			c, err := r.openResolver(ctx, fmt.Sprint("client-", len(clients)))
			if err != nil {
				return err
			}
			defer c.Close()
			clients = append(clients, c)
		}
		before := r.linkBytes.Load()
		for i := range 2 * rounds {
			start, withdrawn := time.Now(), i%2 == 0
			if err := r.setHealthy(!withdrawn); err != nil {
				return err
			}
			err := r.us.await(ctx, "the change to reach eu", func() bool {
				return !slices.ContainsFunc(clients, func(c *resolver.Resolver) bool {
					got, _ := c.Resolve("web")
					return (peerHealth(got.View) < 100) != withdrawn
				})
			})
			if err != nil {
				return err
			}
			if withdrawn {
				delays = append(delays, time.Since(start))
			}
		}
		bytes = append(bytes, (r.linkBytes.Load()-before)/int64(2*rounds))
	}
	slowest, limit := slices.Max(delays), maxPeerWithdrawal+linkDelay
	t.addRow(fmt.Sprintf("withdrawal to the last client in the other region, median of %d", len(delays)), formatMillis(median(delays)), "", "")
	t.addResult("the same, maximum", formatMillis(slowest), "≤ "+formatMillis(limit), slowest <= limit)
	t.addResult(fmt.Sprintf("bytes between regions per change, 1 and %d clients", manyClients),
		fmt.Sprintf("%d and %d", bytes[0], bytes[1]), "no growth (≤ 1.2×)", float64(bytes[1]) <= 1.2*float64(bytes[0]))
	return nil
}

func peerHealth(v *view.Service) int {
	if v == nil || len(v.Failover.Regions) < 2 {
		return 0
	}
	return v.Failover.Regions[1].HealthyPercent
}

// measureShiftBack evacuates eu, and measures its share during each step of the shift-back.
func (r *twoRegions) measureShiftBack(ctx context.Context, b *bench, t *table) error {
	const interval = 10 * time.Second
	start := time.Now()
	if _, err := r.eu.runCLI(ctx, "region", "failover", "start", "--region", "eu", "--reason", "benchmark", "--wait"); err != nil {
		return err
	}
	for _, percent := range []int32{0, 10, 25, 50} {
		if percent == 10 {
			restore := b.withFlag(flagRestoreNoWait, "region", "failover", "restore", "--region", "eu", "--step-interval", interval.String())
			if _, err := r.eu.runCLI(ctx, restore...); err != nil {
				return err
			}
		}
		if err := r.awaitEvacuation(ctx, func(e *pb.EvacuationStatus) bool { return e.GetAdmitPercent() == percent }); err != nil {
			return err
		}
		from := time.Now().Add(time.Second)
		if err := sleep(ctx, interval-2*time.Second); err != nil {
			return err
		}
		var shares []string
		met, limit := true, float64(percent)/100
		for _, c := range r.clients {
			responses := c.since(from)
			n := float64(len(responses))
			share := float64(len(slices.DeleteFunc(responses, func(x response) bool { return !x.local }))) / n
			shares = append(shares, fmt.Sprintf("%.1f%%", 100*share))
			met = met && share <= limit+3*math.Sqrt(limit*(1-limit)/n)
		}
		t.addResult(fmt.Sprintf("eu's share at %d%%: gateway, resolver, Envoy", percent), strings.Join(shares, ", "), fmt.Sprintf("≤ %d%%", percent), met)
	}
	if err := r.awaitEvacuation(ctx, func(e *pb.EvacuationStatus) bool { return e.GetPhase() == "awaiting-confirmation" }); err != nil {
		return err
	}
	if _, err := r.eu.runCLI(ctx, "region", "failover", "confirm", "--region", "eu"); err != nil {
		return err
	}
	err := sleep(ctx, 3*time.Second)
	r.addFailures(t, "failed requests in the evacuation and shift-back", start)
	return err
}

func (r *twoRegions) awaitEvacuation(ctx context.Context, cond func(*pb.EvacuationStatus) bool) error {
	return r.eu.await(ctx, "the next step", func() bool {
		time.Sleep(200 * time.Millisecond)
		var m pb.GetFailoverStatusResponse
		out, _ := r.eu.runCLI(ctx, "region", "failover", "status", "-o", "json")
		return protojson.Unmarshal([]byte(out), &m) == nil && slices.ContainsFunc(m.GetEvacuations(), cond)
	})
}

// measureSignal stops eu's control plane, and then moves its traffic back and forth with the signal.
func (r *twoRegions) measureSignal(ctx context.Context, b *bench, t *table) error {
	r.eu.kill()
	began := time.Now()
	var delays []time.Duration
	for i := range b.runs {
		for _, off := range []string{"eu", "us"} {
			start := time.Now()
			if _, err := r.eu.runCLI(ctx, "region", "failover", "start", "--region", off, "--reason", fmt.Sprint("run ", i), "--signal-key", r.signalKey()); err != nil {
				return err
			}
			if err := sleep(ctx, maxSignalDelay+time.Second+time.Duration(i)*170*time.Millisecond); err != nil { // vary the phase of the polls
				return err
			}
			if off == "eu" {
				last := start
				for _, c := range r.clients {
					for _, x := range c.since(start) {
						if x.local && x.at.After(last) {
							last = x.at
						}
					}
				}
				delays = append(delays, last.Sub(start))
			}
			if _, err := r.eu.runCLI(ctx, "region", "failover", "restore", "--region", off, "--signal-key", r.signalKey()); err != nil {
				return err
			}
		}
	}
	slowest := slices.Max(delays)
	t.addRow(fmt.Sprintf("signal to the last request in eu, control plane down, median of %d", len(delays)), formatMillis(median(delays)), "", "")
	t.addResult("the same, maximum", formatMillis(slowest), "≤ "+formatMillis(maxSignalDelay), slowest <= maxSignalDelay && slices.Min(delays) > 0)
	r.addFailures(t, "failed requests meanwhile", began)
	return nil
}

func (r *twoRegions) signalKey() string { return filepath.Join(r.eu.data, "signal.key") }

func (r *twoRegions) addFailures(t *table, label string, from time.Time) {
	var all []response
	for _, c := range r.clients {
		all = append(all, c.since(from)...)
	}
	total := len(all)
	failed := len(slices.DeleteFunc(all, func(x response) bool { return !x.failed }))
	t.addResult(label, fmt.Sprintf("%d of %d", failed, total), "0", failed == 0 && total > 0)
}

// regionClient sends requests in eu, and records where they are served.
type regionClient struct {
	mu        sync.Mutex
	responses []response
}

type response struct {
	at            time.Time // when the request was sent
	local, failed bool
}

func (c *regionClient) run(ctx context.Context, transport http.RoundTripper, address, host string) {
	for tick := time.Tick(5 * time.Millisecond); ctx.Err() == nil; <-tick {
		req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/", nil) // the URL is valid
		req.Host = host
		x := response{at: time.Now(), failed: true}
		if resp, err := transport.RoundTrip(req); err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
			x.failed = err != nil || resp.StatusCode != http.StatusOK
			x.local = !x.failed && resp.Header.Get("Fairlead-Region") != "us"
		}
		c.mu.Lock()
		c.responses = append(c.responses, x)
		c.mu.Unlock()
	}
}

func (c *regionClient) since(from time.Time) []response {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.responses), func(x response) bool { return x.at.Before(from) })
}
