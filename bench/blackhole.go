package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	maxBlackHoleTime   = 10 * time.Second
	blackHoleEndpoints = 300
	// blackHoleGap separates the failures. It spreads them over the phases of probes and ticks.
	blackHoleGap = 730 * time.Millisecond
)

// rotationLog records when endpoints have left the rotation of every client.
type rotationLog struct {
	mu      sync.Mutex
	serving []map[string]bool    // by client, and then by address
	leftAt  map[string]time.Time // by address, for the latest client
}

func (l *rotationLog) observe(client int, v *view.Service) {
	now, serving := time.Now(), map[string]bool{}
	for _, e := range v.Endpoints {
		if e.InRotation() && e.Verdict != view.Unknown {
			serving[e.Address] = true
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for address := range l.serving[client] {
		if !serving[address] {
			l.leftAt[address] = now
		}
	}
	l.serving[client] = serving
}

// allHave reports whether every client has n endpoints in rotation.
func (l *rotationLog) allHave(n int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !slices.ContainsFunc(l.serving, func(s map[string]bool) bool { return len(s) != n })
}

// benchBlackHole makes static endpoints drop all packets, and times their removal from every client.
func benchBlackHole(ctx context.Context, b *bench) (*section, error) {
	samples, clients := 100, 300
	if b.quick {
		samples, clients = 10, 10
	}
	c, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer c.close()
	args, listeners := []string{"set", "vms", "health.ramp=0"}, make([]*net.TCPListener, blackHoleEndpoints)
	var config net.ListenConfig
	config.SetMultipathTCP(false) // such sockets take no packet filter
	for i := range listeners {
		l, err := config.Listen(ctx, "tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		go acceptAndClose(l)
		listeners[i], args = l.(*net.TCPListener), append(args, "endpoints+="+l.Addr().String())
	}
	if _, err := c.runCLI(ctx, args...); err != nil {
		return nil, err
	}
	log := &rotationLog{serving: make([]map[string]bool, clients), leftAt: map[string]time.Time{}}
	for i := range clients {
		name := fmt.Sprint("client-", i)
		cfg := resolver.Config{
			Services: []string{"vms"}, Servers: []string{c.api}, InitialFetchTimeout: -1,
			StateDir: filepath.Join(c.data, name, "state"), IdentityDir: filepath.Join(c.data, name, "identity"),
		}
		if _, err := c.runCLI(ctx, "identity", "caller", name, "--out", cfg.IdentityDir); err != nil {
			return nil, err
		}
		r, err := resolver.Open(ctx, cfg)
		if err != nil {
			return nil, err
		}
		defer r.Close()
		defer r.Watch(func(v *view.Service) { log.observe(i, v) })()
	}
	if err := c.await(ctx, "every endpoint at every client", func() bool { return log.allHave(blackHoleEndpoints) }); err != nil {
		return nil, err
	}
	if err := sleep(ctx, 20*time.Second); err != nil { // for a history of passed probes
		return nil, err
	}
	elapsed, err := log.measure(ctx, c, listeners[:samples])
	if err != nil {
		return nil, err
	}
	t, p99 := newTargetTable(), elapsed[(99*samples+99)/100-1]
	t.addRow("black hole to removal from the last client, median", formatMillis(median(elapsed)), "", "")
	t.addResult("black hole to removal from the last client, p99", formatMillis(p99), "≤ "+formatMillis(maxBlackHoleTime), p99 <= maxBlackHoleTime)
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"%d of %d static endpoints start to drop all packets, %s apart. %d Go resolvers subscribe to them. They send no requests, "+
			"so only the one prober of `fairlead up` can detect a failure, with the default check and thresholds.",
		samples, blackHoleEndpoints, blackHoleGap, clients)}}, nil
}

// measure silences the listeners one after another, and returns the sorted times until each had left every client.
func (l *rotationLog) measure(ctx context.Context, c *cluster, listeners []*net.TCPListener) (elapsed []time.Duration, _ error) {
	failedAt := map[string]time.Time{}
	for _, listener := range listeners {
		failedAt[listener.Addr().String()] = time.Now()
		if err := cmp.Or(dropPackets(listener), sleep(ctx, blackHoleGap)); err != nil {
			return nil, fmt.Errorf("cannot drop an endpoint's packets: %w", err)
		}
	}
	if err := c.await(ctx, "the ejections at every client", func() bool { return l.allHave(blackHoleEndpoints - len(listeners)) }); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for address, at := range failedAt {
		if l.leftAt[address].Before(at) {
			return nil, fmt.Errorf("a healthy endpoint was ejected instead of %s", address)
		}
		elapsed = append(elapsed, l.leftAt[address].Sub(at))
	}
	slices.Sort(elapsed)
	return elapsed, nil
}

func acceptAndClose(l net.Listener) {
	for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
		conn.Close()
	}
}

// dropPackets makes the kernel discard the packets for a listener.
func dropPackets(l *net.TCPListener) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	return cmp.Or(controlErr, err)
}
