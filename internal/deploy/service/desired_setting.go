package service

import "slices"

// Setting is what is asked of a service beside what it runs.
type Setting struct {
	Instances int      `json:"instances"`
	HostNames []string `json:"hostNames,omitempty"`
	Traffic   []Target `json:"traffic,omitempty"`
}

func (d Desired) setting() *Setting {
	return &Setting{Instances: d.Instances, HostNames: slices.Clone(d.HostNames), Traffic: slices.Clone(d.Traffic)}
}

// with is d with the setting; nil changes nothing.
func (d Desired) with(s *Setting) Desired {
	if s != nil {
		d.Instances, d.HostNames, d.Traffic = s.Instances, slices.Clone(s.HostNames), slices.Clone(s.Traffic)
	}
	return d
}

// awaits says that a service serves, and not yet what is asked to run.
func (d Desired) awaits(c Catalog, revs []Revision) bool {
	latest, ok := find(revs, c.Latest)
	return ok && (latest.Force != d.Force || !latest.Template.equal(d.Template))
}

// standing is the setting that holds for what serves today; nil where nothing does.
func (d Desired) standing(c Catalog, revs []Revision) *Setting {
	switch _, serves := find(revs, c.Latest); {
	case !serves:
		return nil
	case d.Before != nil && d.awaits(c, revs):
		return d.Before
	}
	return d.setting()
}

// Asks is what is asked for once latest is the latest revision. What came with
// a deploy comes into force with its revision, and not before.
func (s *Snapshot) Asks(latest string) Desired {
	d := s.Desired.Value
	if r := s.Revision(latest); r.Exists() && !s.wants(r.Value) {
		return d.with(d.Before)
	}
	return d
}

// Stands is what is asked of what serves today.
func (s *Snapshot) Stands() Desired { return s.Asks(s.LatestAfter()) }
