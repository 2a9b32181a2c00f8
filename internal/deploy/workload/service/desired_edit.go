package service

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// Author records who changed a service's desired state, and when. It is for display only.
type Author struct {
	By string
	At time.Time
}

// DeployEdit is a complete deploy request, already merged with the current settings; see
// [DeployFlags].
type DeployEdit struct {
	Template Template
	// Instances is the instance count. Zero keeps the current count, or means 1 for a new service.
	Instances int
	HostNames []string
	// NoTraffic pins traffic to the serving revisions, so the new revision gets 0%.
	NoTraffic bool
	// Tag is an optional tag for the new revision.
	Tag string
	// Force, if set to a new value, creates a revision even if the template is unchanged.
	Force string
	Author
}

// Deploy returns the desired state that results from applying request e to old, or an error if e is
// invalid. If old is nil or marked as deleted, it creates the named service. catalog is the service's
// last applied state, and revs are its revisions.
func Deploy(old *Desired, name string, e DeployEdit, catalog Catalog, revs []Revision) (Desired, error) {
	next := Desired{Service: name, Generation: 1, Instances: 1}
	if old != nil {
		if next.Generation = old.Generation + 1; !old.Deleted {
			next = old.LastSuccessful(catalog, revs).next(e.Author)
			next.PreviousSettings = old.servingSettings(catalog, revs)
		}
		next.RestartGeneration = old.RestartGeneration
	}
	next.By, next.At = e.By, e.At
	next.Paused, next.Aborted = false, 0 // these applied to the previous rollout
	next.Template = e.Template.clone()
	if e.Instances != 0 {
		next.Instances = e.Instances
	}
	if e.Force != "" {
		next.Force = e.Force
	}
	var err error
	if next.HostNames, err = normalizeHostNames(name, e.HostNames); err != nil {
		return Desired{}, err
	}
	if err := next.setTraffic(e, catalog); err != nil {
		return Desired{}, err
	}
	return next, next.Validate()
}

// normalizeHostNames returns the names in canonical form, sorted, without duplicates and without the
// service's default host name.
func normalizeHostNames(service string, names []string) ([]string, error) {
	var out []string
	for _, h := range names {
		n, err := naming.NormalizeHostName(service, h)
		if err != nil {
			return nil, err
		}
		if n != naming.LocalHost(service) {
			out = append(out, n)
		}
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

// setTraffic applies e.NoTraffic and e.Tag to the traffic targets.
func (d *Desired) setTraffic(e DeployEdit, catalog Catalog) error {
	if e.NoTraffic && e.Template.Handover == HandoverExclusive {
		return naming.Invalidf("deploy without --no-traffic", "cannot deploy without traffic: an %s handover stops the serving revision", HandoverExclusive)
	}
	if e.NoTraffic {
		pinned := pinnedTargets(catalog)
		if len(pinned) == 0 {
			return naming.Invalidf("deploy it without --no-traffic first", "cannot use --no-traffic: service %s has no serving revision yet", d.Service)
		}
		d.Traffic = pinned
	}
	if e.Tag == "" {
		if e.NoTraffic {
			d.Traffic = append(d.Traffic, Target{})
		}
		return nil
	}
	if err := naming.CheckTag(d.Service, e.Tag); err != nil {
		return err
	}
	d.tagLatest(e.Tag)
	return nil
}

// pinnedTargets returns the current traffic split and tags with every revision named explicitly, so
// that a new deploy does not move them. It returns nil if no revision has traffic.
func pinnedTargets(c Catalog) []Target {
	var out []Target
	sum := 0
	for _, p := range c.Traffic {
		if p.Percent > 0 || p.Tag != "" {
			out = append(out, Target{Revision: p.Revision, Percent: p.Percent, Tag: p.Tag})
			sum += p.Percent
		}
	}
	if sum == 0 {
		return nil
	}
	return out
}

// tagLatest moves the tag to the latest revision without changing its traffic share.
func (d *Desired) tagLatest(tag string) {
	if len(d.Traffic) == 0 {
		d.Traffic = []Target{{Percent: 100, Tag: tag}}
		return
	}
	targets, done := d.Traffic[:0:0], false
	for _, t := range d.Traffic {
		switch {
		case t.Revision == "" && !done:
			t.Tag, done = tag, true
		case t.Tag == tag:
			if t.Tag = ""; t.Percent == 0 {
				continue // the target existed only for this tag
			}
		}
		targets = append(targets, t)
	}
	if !done {
		targets = append(targets, Target{Tag: tag})
	}
	d.Traffic = targets
}

// Scale returns the next generation of d with n instances.
func (d Desired) Scale(n int, a Author) (Desired, error) {
	next := d.nextInRelease(a)
	next.Instances = n
	if d.PreviousSettings != nil {
		before := *d.PreviousSettings
		before.Instances, next.PreviousSettings = n, &before
	}
	return next, next.Validate()
}

// Restart returns the next generation of d, in which every instance is replaced.
func (d Desired) Restart(a Author) Desired {
	next := d.nextInRelease(a)
	next.RestartGeneration++
	return next
}

// Delete returns the next generation of d, marked as deleted. Its settings remain for display.
func (d Desired) Delete(a Author) Desired {
	next := d.next(a)
	next.Deleted = true
	return next
}

// next returns a copy of d with the generation incremented.
func (d Desired) next(a Author) Desired {
	n := d
	n.Generation++
	n.RequestedGeneration = 0
	n.By, n.At = a.By, a.At
	n.Template = d.Template.clone()
	n.HostNames = slices.Clone(d.HostNames)
	n.Traffic = slices.Clone(d.Traffic)
	return n
}

// nextInRelease increments d's generation for a change that is not a new deploy, such as scaling.
func (d Desired) nextInRelease(a Author) Desired {
	n := d.next(a)
	n.RequestedGeneration = d.RequestedAt()
	return n
}

// RequestedAt returns the generation of the last deploy, rollback, retry or abort.
func (d Desired) RequestedAt() int32 { return cmp.Or(d.RequestedGeneration, d.Generation) }

func (t Template) clone() Template {
	t.Command = slices.Clone(t.Command)
	t.Env = maps.Clone(t.Env)
	if len(t.Env) == 0 {
		t.Env = nil // empty and nil must compare equal
	}
	return t
}

// Pinned describes a traffic split that is fixed to named revisions, such as "100% web-00001". It
// returns "" if any traffic follows the latest revision.
func (d Desired) Pinned() string {
	var shares []string
	for _, t := range d.Traffic {
		if t.Revision == "" && t.Percent > 0 {
			return ""
		}
		if t.Percent > 0 {
			shares = append(shares, percentText(t.Percent)+" "+t.Revision)
		}
	}
	return strings.Join(shares, ", ")
}
