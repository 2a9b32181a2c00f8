package viewclient

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

// This file follows the region signal and replaced instances through the local gateways, for clients that cannot
// reach the control plane.

const (
	signalHost = "signal.fairlead.invalid"
	signalPath = "/.well-known/fairlead/signal"

	firstTimeout = time.Second      // for a request that the gateway answers at once
	pollTimeout  = 30 * time.Second // gateways wait for up to 25 s
	// minInterval separates requests, even if a gateway fails or answers at once.
	minInterval    = 200 * time.Millisecond
	maxInterval    = time.Second // once every gateway has failed
	maxSignalBytes = 1 << 20
)

// signalPoller long-polls one gateway at a time. Only Dial is optional.
type signalPoller struct {
	Gateways func() []string // the listeners' addresses
	OnSignal func(federation.GatewayReport)
	Dial     func(ctx context.Context, network, address string) (net.Conn, error)
	Log      *slog.Logger
}

// Run passes each response to OnSignal until ctx is done. It moves to the next gateway if one fails,
// or has an older signal than one that was already received.
func (p signalPoller) Run(ctx context.Context) {
	if p.Dial == nil { // keep-alive probes detect a lost gateway during a long poll
		keepAlive := net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 2}
		p.Dial = (&net.Dialer{Timeout: firstTimeout, KeepAliveConfig: keepAlive}).DialContext
	}
	// The signal is not authenticated on any listener; see docs/adr/0070.
	transport := &http.Transport{DialContext: p.Dial, TLSClientConfig: &tls.Config{ServerName: signalHost, InsecureSkipVerify: true}}
	defer transport.CloseIdleConnections()
	var (
		latest   federation.GatewayReport
		source   string // the gateway that last returned latest
		failures int
	)
	for next := rand.IntN(1 << 16); ; {
		interval := minInterval
		if gateways := p.Gateways(); len(gateways) > 0 {
			gateway := gateways[next%len(gateways)]
			query, timeout := "", firstTimeout
			if gateway == source {
				query, timeout = fmt.Sprint("?after=", latest.Sequence, "&replaced=", latest.ReplacedDigest()), pollTimeout
			}
			s, err := get(ctx, transport, strings.Replace("http://"+gateway, "http://"+view.MTLSScheme, "https://", 1)+signalPath+query, timeout)
			if err == nil && gateway != source && !s.Observed && !latest.Observed && s.Sequence < latest.Sequence {
				err = fmt.Errorf("its sequence %d is older than %d", s.Sequence, latest.Sequence)
			}
			if err == nil {
				latest, source, failures = s, gateway, 0
				p.OnSignal(s)
			} else {
				p.Log.Debug("cannot get the region signal from a gateway", "gateway", gateway, "error", err)
				if source, next, failures = "", next+1, failures+1; failures >= len(gateways) {
					interval = maxInterval
				}
			}
		}
		if !retry.Sleep(ctx, interval) {
			return
		}
	}
}

func get(ctx context.Context, transport http.RoundTripper, url string, timeout time.Duration) (s federation.GatewayReport, _ error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return s, err
	}
	req.Host = signalHost
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return s, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return s, fmt.Errorf("status %s", resp.Status)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxSignalBytes))
	if err == nil {
		err = json.Unmarshal(body, &s)
	}
	return s, err
}
