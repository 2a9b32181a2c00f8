// Package listener opens the addresses on which a gateway accepts requests, and connects them to one
// HTTP server.
package listener

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
)

// Kind identifies one of a gateway's listeners. It is used as a metric label.
type Kind string

// The kinds of listener.
const (
	HTTP     Kind = "requests"
	Internal Kind = "internal"
)

// Config selects the optional listeners. Port 0 in an address picks a free port.
type Config struct {
	// Internal, if set, is a plain-text address that also reaches services that are not public.
	Internal string
}

// Set is a gateway's open listeners.
type Set struct {
	listeners map[Kind]net.Listener
}

// Open listens for plain HTTP on httpAddr, and on the addresses in cfg.
func Open(httpAddr string, cfg Config) (*Set, error) {
	s := &Set{listeners: map[Kind]net.Listener{}}
	for kind, addr := range map[Kind]string{HTTP: httpAddr, Internal: cfg.Internal} {
		if addr == "" && kind != HTTP {
			continue
		}
		l, err := net.Listen("tcp", addr)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("cannot listen for requests: %w", err), s.Close())
		}
		s.listeners[kind] = l
	}
	return s, nil
}

// Addr returns the address of a listener, or nil if it is not enabled.
func (s *Set) Addr(kind Kind) net.Addr {
	if l := s.listeners[kind]; l != nil {
		return l.Addr()
	}
	return nil
}

// Close closes a set on which Serve was never called.
func (s *Set) Close() error {
	var errs []error
	for _, l := range s.listeners {
		errs = append(errs, l.Close())
	}
	return errors.Join(errs...)
}

// Serve runs srv on every listener, and returns the first error from [http.Server.Serve]. It replaces
// srv.BaseContext. The function wrap is applied to each TCP listener.
func (s *Set) Serve(srv *http.Server, wrap func(l net.Listener, name string) net.Listener) error {
	srv.BaseContext = func(l net.Listener) context.Context {
		return context.WithValue(context.Background(), kindKey{}, l.(kindListener).kind)
	}
	errs := make(chan error, len(s.listeners))
	for kind, l := range s.listeners {
		l = wrap(l, string(kind))
		go func() { errs <- srv.Serve(kindListener{l, kind}) }()
	}
	return <-errs
}

type kindListener struct {
	net.Listener
	kind Kind
}

type kindKey struct{}

// IsInternal reports whether r arrived on the internal listener.
func IsInternal(r *http.Request) bool { return r.Context().Value(kindKey{}) == Internal }
