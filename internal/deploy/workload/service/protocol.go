package service

import (
	"cmp"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// EffectiveProtocol returns Protocol or its default.
func (t Template) EffectiveProtocol() view.Protocol { return cmp.Or(t.Protocol, view.HTTP) }

// nonDefaultProtocol returns "" for HTTP/1.1, so that naming the default creates no revision.
func (t Template) nonDefaultProtocol() view.Protocol {
	if t.Protocol == view.HTTP {
		return ""
	}
	return t.Protocol
}

func (t Template) checkProtocol() error {
	switch t.EffectiveProtocol() {
	case view.HTTP, view.HTTP2, view.GRPC, view.TCP:
		return nil
	}
	return naming.Invalidf("use http, http2, grpc or tcp", "unknown protocol %q", t.Protocol)
}

// Protocol returns the protocol of the revision with the most published traffic, or else the
// requested protocol.
func (s *Snapshot) Protocol() view.Protocol {
	t, highest := s.Desired.Value.Template, -1
	for _, split := range s.Routes.Value.Current.Splits {
		if r := s.Revision(split.Revision); r.Exists() && split.Percent > highest {
			t, highest = r.Value.Template, split.Percent
		}
	}
	return t.EffectiveProtocol()
}

// UsesMTLS reports whether the requested revision, or any that is routed, serves mutual TLS.
func (s *Snapshot) UsesMTLS() bool {
	for _, split := range s.Routes.Value.Current.Splits {
		for _, name := range split.Allowed {
			if s.Revision(name).Value.Template.MTLS {
				return true
			}
		}
	}
	return s.Desired.Value.Template.MTLS
}
