package xds

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// upstreamsInterval is how often the upstreams file is read.
const upstreamsInterval = 500 * time.Millisecond

// upstreams holds the listeners and services that [Config.UpstreamsFile] adds to those of running Envoys.
type upstreams struct {
	byClient atomic.Pointer[map[string][]proxyListener]
	changed  notify.Broadcast
}

// of returns the additions for a client, which the file names by its workload or by its whole identity.
func (u *upstreams) of(id downstream.Identity) []proxyListener {
	byClient := u.byClient.Load()
	if byClient == nil {
		return nil
	}
	return slices.Concat((*byClient)[id.Workload], (*byClient)[id.String()])
}

// apply replaces the additions with the lines of text, unless one is invalid.
func (u *upstreams) apply(text string) error {
	clients := map[string]bootstrap.Metadata{}
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		name, listen, _ := strings.Cut(fields[len(fields)-1], "=")
		address, err := netip.ParseAddrPort(listen)
		if len(fields) != 2 || err != nil {
			return fmt.Errorf("line %d is not of the form WORKLOAD SERVICE=IP:PORT", i+1)
		}
		m := clients[fields[0]]
		m.Add(name, address)
		clients[fields[0]] = m
	}
	byClient := map[string][]proxyListener{}
	for client, m := range clients {
		if err := m.Check(); err != nil {
			return fmt.Errorf("%s: %w", client, err)
		}
		byClient[client] = listenersOf(m)
		for i, l := range m.Listeners { // a further line must not change what the port's clients reach
			byClient[client][i].dedicated = l.Services[0] != bootstrap.AllServices
		}
	}
	u.byClient.Store(&byClient)
	u.changed.Notify()
	return nil
}

// LoadUpstreams applies [Config.UpstreamsFile], which need not exist. Call it before serving clients.
func (s *Server) LoadUpstreams() error {
	text, err := s.readUpstreams()
	if err == nil {
		err = s.upstreams.apply(text)
	}
	if err != nil {
		return errcode.New(errcode.Invalid, "write lines such as `shop db=127.0.0.1:15432`", "cannot use %s: %w", s.cfg.UpstreamsFile, err)
	}
	return nil
}

func (s *Server) readUpstreams() (string, error) {
	text, err := userfile.ReadText(s.cfg.UpstreamsFile)
	return text, fsutil.IgnoreNotExist(err)
}

// Run applies changes of [Config.UpstreamsFile] until ctx is done. It waits until two consecutive reads
// agree, because a partially written file would remove listeners.
func (s *Server) Run(ctx context.Context) error {
	var previous, handled string
	for retry.Sleep(ctx, upstreamsInterval) {
		text, err := s.readUpstreams()
		reading := fmt.Sprint(err, text)
		if reading == previous && reading != handled {
			if handled = reading; err == nil {
				err = s.upstreams.apply(text)
			}
			if s.metrics.upstreamsInvalid.Set(0); err != nil {
				s.metrics.upstreamsInvalid.Set(1)
				s.cfg.Log.Error("cannot use the upstreams file; Envoys keep their upstreams", "file", s.cfg.UpstreamsFile, "error", err)
			}
		}
		previous = reading
	}
	return nil
}
