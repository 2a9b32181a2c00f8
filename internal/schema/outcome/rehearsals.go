package outcome

import "slices"

// Rehearsal says how far a caller's proxy has got with trying a new revision of a service.
type Rehearsal struct {
	Service, Revision string
	// Group is that of the stream which has reported it. A [Merger] sets it.
	Group    string
	Finished bool
}

// maxRehearsals limits those in a client's report, and those that are passed on for one service in a second.
const maxRehearsals = 256

func (m *Merger) addRehearsals(stream *Stream, rehearsals []Rehearsal) {
	if len(rehearsals) > maxRehearsals {
		m.discarded.Add(TooLarge, len(rehearsals))
		return
	}
	for _, r := range rehearsals {
		switch info := m.catalog.Describe(r.Service); {
		case info == nil || !slices.Contains(info.Revisions, r.Revision):
			m.discarded.Add(UnknownRevision, 1)
		case !stream.mayTry(r.Service, info):
			m.discarded.Add(NotAllowed, 1)
		default:
			r.Group = stream.group
			m.service(r.Service).addRehearsal(r)
		}
	}
}

func (s *serviceTotals) addRehearsal(r Rehearsal) {
	if len(s.rehearsals) < maxRehearsals && !slices.Contains(s.rehearsals, r) {
		s.rehearsals = append(s.rehearsals, r)
	}
}

func appendRehearsal(b []byte, r *Rehearsal) []byte {
	return AppendFlags(AppendText(AppendText(b, r.Group), r.Revision), r.Finished)
}

func (d *Decoder) rehearsal(service string) Rehearsal {
	return Rehearsal{Service: service, Group: d.Text(), Revision: d.Text(), Finished: d.Byte() != 0}
}
