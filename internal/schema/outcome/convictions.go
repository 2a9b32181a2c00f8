package outcome

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// Conviction is the finding of a caller's proxy against a revision of a service.
type Conviction struct {
	Service string
	// Group is that of the stream which has reported it. A [Merger] sets it.
	Group string
	routing.Conviction
}

const (
	// maxConvictions limits those in a client's report, and those that are passed on for one service in a second.
	maxConvictions = 256
	// maxGroupConvictions limits one group's part of the latter, so that it cannot crowd out the others.
	maxGroupConvictions = 16
	maxStatusBytes      = 32
)

// Valid reports whether the counts are consistent, and the texts can be shown.
func (c *Conviction) Valid() bool {
	texts := []string{c.Revision, c.Baseline, c.Request, c.Status, c.BaselineStatus}
	unprintable := slices.ContainsFunc(texts, func(text string) bool { return !isIdentifier(text) })
	return !unprintable && max(len(c.Status), len(c.BaselineStatus)) <= maxStatusBytes && c.Adverse > 0 && c.Adverse <= c.Comparisons
}

func (m *Merger) addConvictions(stream *Stream, convictions []Conviction) {
	if len(convictions) > maxConvictions {
		m.discarded.Add(TooLarge, len(convictions))
		return
	}
	for _, c := range convictions {
		switch info := m.catalog.Describe(c.Service); {
		case info == nil || !slices.Contains(info.Revisions, c.Revision):
			m.discarded.Add(UnknownRevision, 1)
		case !c.Valid():
			m.discarded.Add(OutOfRange, 1)
		case !stream.mayTry(c.Service, info):
			m.discarded.Add(NotAllowed, 1)
		default:
			c.Group = stream.group
			m.service(c.Service).addConviction(c)
			m.result.Failing = append(m.result.Failing, c.Service)
		}
	}
}

// mayTry reports whether the stream is that of a caller whose proxy can hold a trial of the service's revisions.
func (s *Stream) mayTry(service string, info *ServiceInfo) bool {
	return s.group != "" && !s.isGateway && authz.Check(s.caller, service, info.Callers) == nil
}

func (s *serviceTotals) addConviction(c Conviction) {
	ofGroup := 0
	for _, other := range s.convictions {
		if other.Group == c.Group {
			ofGroup++
		}
	}
	if ofGroup < maxGroupConvictions && len(s.convictions) < maxConvictions {
		s.convictions = append(s.convictions, c)
	}
}

func appendConviction(b []byte, c *Conviction) []byte {
	for _, text := range []string{c.Group, c.Revision, c.Baseline, c.Request, c.Status, c.BaselineStatus} {
		b = AppendText(b, text)
	}
	b = AppendNumbers(b, c.Adverse, c.Comparisons)
	b = AppendNumbers(b, c.Rescued, c.Unrescued, c.ID)
	return AppendFlags(b, c.Rehearsed)
}

func (d *Decoder) conviction(service string) Conviction {
	return Conviction{Service: service, Group: d.Text(), Conviction: routing.Conviction{
		Revision: d.Text(), Baseline: d.Text(), Request: d.Text(), Status: d.Text(), BaselineStatus: d.Text(),
		Adverse: d.Uint32(), Comparisons: d.Uint32(), Rescued: d.Uint64(), Unrescued: d.Uint64(), ID: d.Uint64(),
		Rehearsed: d.Byte() != 0,
	}}
}
