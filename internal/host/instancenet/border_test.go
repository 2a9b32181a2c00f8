package instancenet

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/localport"
)

var errNotListed = errors.New("not an allowed caller")

// newTestBorder describes a machine with the ops port 7701, and instances of web, api and db on 20001 to 20003.
func newTestBorder(cfg Config, log *strings.Builder) *border {
	cfg.Workload = "web"
	announced := map[uint16]string{7701: "", 20001: "web", 20002: "api", 20003: "db"}
	return &border{
		cfg: cfg, log: log, reported: map[netip.AddrPort]bool{},
		workloadAt: func(_ context.Context, a netip.AddrPort) (string, error) {
			workload, found := announced[a.Port()]
			if !found {
				return "", localport.ErrUnannounced
			}
			return workload, nil
		},
		mayCall: func(_ context.Context, workload string) error {
			if workload == "api" {
				return nil
			}
			return errNotListed
		},
	}
}

// The test only asks for decisions, and sends nothing.
func TestBorder_DecidesByDestination(t *testing.T) {
	process, container := Config{}, Config{Container: true, Access: Access{Ports: []uint16{7700}}}
	trusted := Config{Container: true, Access: Access{Loopback: true, Metadata: true}}
	for _, c := range []struct {
		to                          string
		process, container, trusted error
	}{
		{to: "192.0.2.1:443"},
		{to: "[2001:db8::1]:443"},
		{to: "198.19.255.2:7700"},
		{to: "198.19.255.2:5432", container: errLoopback},
		{to: "127.0.0.1:5432", container: errLoopback},
		{to: "[::ffff:127.0.0.1]:5432", container: errLoopback},
		{to: "[::1]:5432", container: errLoopback},
		{to: "198.19.255.2:7701", process: errLoopback, container: errLoopback},
		{to: "198.19.255.2:20001"},
		{to: "198.19.255.2:20002"},
		{to: "198.19.255.2:20003", process: errNotListed, container: errNotListed, trusted: errNotListed},
		{to: "192.0.2.1:20003", process: errNotListed, container: errNotListed, trusted: errNotListed},
		{to: "198.19.255.3:53"},
		{to: "169.254.77.1:53"},
		{to: "169.254.77.1:80", process: errMetadata, container: errMetadata},
		{to: "[::ffff:169.254.77.1]:80", process: errMetadata, container: errMetadata},
		{to: "[fd00:ec2::254]:80", process: errMetadata, container: errMetadata},
		{to: "198.19.255.3:80", process: errNowhere, container: errNowhere, trusted: errNowhere},
		{to: "0.0.0.0:7701", process: errNowhere, container: errNowhere, trusted: errNowhere},
		{to: "224.0.0.251:5353", process: errNowhere, container: errNowhere, trusted: errNowhere},
	} {
		check := func(kind string, cfg Config, want error) {
			b, to := newTestBorder(cfg, nil), netip.MustParseAddrPort(c.to)
			outside, err := b.route(to)
			if err == nil {
				err = b.admitConnection(t.Context(), to, outside)
			}
			if !errors.Is(err, want) {
				t.Errorf("from a %s to %s: %v, want %v", kind, c.to, err, want)
			}
		}
		check("process", process, c.process)
		check("container", container, c.container)
		check("container with host access", trusted, c.trusted)
	}
}

func TestBorder_ReportsEachRefusalOnceUpToALimit(t *testing.T) {
	var log strings.Builder
	b := newTestBorder(Config{}, &log)
	for port := range uint16(1000) {
		b.report(netip.AddrPortFrom(HostLoopback, port/2), errLoopback)
	}
	if lines := strings.Count(log.String(), "\n"); lines != maxReported || strings.Count(log.String(), ".2:1:") != 1 {
		t.Errorf("the log has %d lines, want one for each of the first %d ports:\n%s", lines, maxReported, &log)
	}
}

// The test only asks for decisions, and sends nothing.
func TestBorder_BlockedReachesOnlyItsOwnPorts(t *testing.T) {
	b := newTestBorder(Config{Container: true, Access: Access{Blocked: true, Ports: []uint16{7700}}}, nil)
	for to, want := range map[string]error{
		"198.19.255.2:7700":      nil,
		"192.0.2.1:7700":         errBlocked,
		"[::ffff:192.0.2.1]:443": errBlocked,
		"[2001:db8::1]:443":      errBlocked,
		"198.19.255.2:20002":     errBlocked,
		"198.19.255.3:53":        errBlocked,
	} {
		if _, err := b.route(netip.MustParseAddrPort(to)); !errors.Is(err, want) {
			t.Errorf("to %s: %v, want %v", to, err, want)
		}
	}
}
