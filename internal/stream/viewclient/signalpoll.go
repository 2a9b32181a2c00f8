package viewclient

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	cryptorand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

// This file follows the region signal and replaced or unready instances through the local gateways, for clients that
// cannot reach the control plane.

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

// signalPoller long-polls one gateway at a time. Only Dial and Revoked are optional.
type signalPoller struct {
	Gateways func() []string // the listeners' addresses
	OnSignal func(federation.GatewayReport)
	Trust    credential.Source         // supplies the roots of the gateways' certificates
	Revoked  func(subject string) bool // takes ROLE/NAME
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
	// Reports are signed, because some listeners have no TLS.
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
			nonce, query, timeout := cryptorand.Text(), "", firstTimeout
			if gateway == source {
				query, timeout = fmt.Sprint("&after=", latest.Sequence, "&instances=", latest.InstancesDigest()), pollTimeout
			}
			url := strings.Replace("http://"+gateway, "http://"+view.MTLSScheme, "https://", 1) + signalPath + "?nonce=" + nonce + query
			s, err := p.get(ctx, transport, url, nonce, timeout)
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

func (p signalPoller) get(
	ctx context.Context, transport http.RoundTripper, url, nonce string, timeout time.Duration,
) (s federation.GatewayReport, _ error) {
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
		err = p.verify(resp.Header.Values(federation.SignatureHeader), federation.ReportHash(nonce, body))
	}
	if err == nil {
		err = json.Unmarshal(body, &s)
	}
	return s, err
}

// verify checks that header, which is as in [federation.SignatureHeader], has a gateway's signature of hash.
func (p signalPoller) verify(header []string, hash []byte) error {
	own, err := p.Trust.Current()
	if err != nil || len(header) != 2 {
		return cmp.Or(err, errors.New("its report is not signed"))
	}
	der, _ := base64.StdEncoding.DecodeString(header[1]) // verification reports the error
	chain, _ := x509.ParseCertificates(der)
	if err := own.Verifier(own.PeerClock(time.Now())).VerifyServer(chain, "gateway"); err != nil {
		return err
	}
	if p.Revoked != nil && slices.ContainsFunc(credential.RevocationEntries(chain[0]), p.Revoked) {
		return fmt.Errorf("%w: %s", credential.ErrRevoked, chain[0].URIs[0])
	}
	signature, _ := base64.StdEncoding.DecodeString(header[0])
	if key, ok := chain[0].PublicKey.(*ecdsa.PublicKey); !ok || !ecdsa.VerifyASN1(key, hash, signature) {
		return errors.New("its report has an invalid signature")
	}
	return nil
}
