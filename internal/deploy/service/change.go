package service

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/list"
)

// Change is one command, or one automatic rollback. It is stored in the [Desired] that it produces, and is identified by
// that generation. [ChangeLog] says how far it has got.
type Change struct {
	Generation int32      `json:"generation"`
	Kind       ChangeKind `json:"kind"`
	By         string     `json:"by,omitempty"`
	At         time.Time  `json:"at,omitzero"`
	// Summary and Diff describe the change for people. They have no credentials.
	Summary string        `json:"summary,omitempty"`
	Diff    []FieldChange `json:"diff,omitempty"`
	// SameRelease marks a deploy of the template that was already requested, which lets a running deploy continue.
	SameRelease bool `json:"sameRelease,omitempty"`
	// Outcome is stored by the first change that finds this one ended.
	Outcome Outcome `json:"outcome,omitzero"`
}

// FieldChange is a setting before and after a change. A value is empty if the setting is unset.
type FieldChange struct {
	Field  string `json:"field"`
	Before string `json:"before,omitempty"`
	After  string `json:"after,omitempty"`
}

// ChangeKind is the command that made a change. Its values are part of the API.
type ChangeKind string

const (
	ChangeDeploy       ChangeKind = "deploy"
	ChangeRollback     ChangeKind = "rollback"
	ChangeRetry        ChangeKind = "retry"
	ChangeAbort        ChangeKind = "abort"
	ChangeDelete       ChangeKind = "delete"
	ChangeTraffic      ChangeKind = "traffic"
	ChangeScale        ChangeKind = "scale"
	ChangeRestart      ChangeKind = "restart"
	ChangePause        ChangeKind = "pause"
	ChangeResume       ChangeKind = "resume"
	ChangePromote      ChangeKind = "promote"
	ChangeAutoRollback ChangeKind = "auto-rollback"
)

// AutomaticAuthor is the author of a [ChangeAutoRollback], unless that completes an abort.
const AutomaticAuthor = "automatic rollback"

// subjects is a set of the things that changes are about.
type subjects uint8

const (
	release   subjects = 1 << iota // which revision is requested
	split                          // how the traffic is divided
	size                           // the number of instances
	processes                      // their restart
	course                         // whether the rollout goes on

	everything = release | split | size | processes | course
)

// changeRule is a row of changeRules.
type changeRule struct {
	// A change is about some subjects, and ends the open changes that are about any subject that it replaces.
	about, replaces subjects
	// inherits has the subjects whose settings its command keeps. It only tells the authors of the ended changes so.
	inherits subjects
	// saga is the kind of saga that carries it out alone, beside any deploy. Otherwise it needs whichever the planner finds.
	saga  string
	abort abortEffect
}

// abortEffect is what a change does to an earlier abort. One that has an effect also ends a pause.
type abortEffect int

const (
	keepsAbort abortEffect = iota
	beginsAbort
	endsAbort
)

// changeRules says what a new change does to the open ones. One that replaces the release also answers a failed
// release, which may then be deployed again.
var changeRules = map[ChangeKind]changeRule{
	ChangeDeploy:       {about: release, replaces: everything, abort: endsAbort},
	ChangeRollback:     {about: release | split, replaces: everything, inherits: size, abort: endsAbort},
	ChangeRetry:        {about: release, replaces: everything, inherits: size, abort: endsAbort},
	ChangeDelete:       {about: release, replaces: everything},
	ChangeAbort:        {about: course, replaces: everything, abort: beginsAbort},
	ChangeTraffic:      {about: split, replaces: split | course, saga: WorkTraffic},
	ChangeScale:        {about: size, replaces: size | course, saga: WorkScale},
	ChangeRestart:      {about: processes, replaces: course, saga: WorkRestart},
	ChangePause:        {about: course, replaces: course},
	ChangeResume:       {about: course, replaces: course},
	ChangePromote:      {about: course, replaces: course},
	ChangeAutoRollback: {replaces: course},
}

func (c Change) isAbout(s subjects) bool { return changeRules[c.Kind].about&s != 0 }

// ends reports whether c ends an earlier change that is still open.
func (c Change) ends(earlier Change) bool { return earlier.isAbout(changeRules[c.Kind].replaces) }

// MaxChanges is how many changes a service remembers, besides its last request for a release.
const MaxChanges = 20

// Next returns the next generation of d, which records a change of the given kind. The caller then edits the settings.
func (d Desired) Next(kind ChangeKind, author Author) Desired {
	return d.nextBy(changeRules[kind], kind, author)
}

// nextBy is like [Desired.Next], for a change that affects the earlier ones as rule says.
func (d Desired) nextBy(rule changeRule, kind ChangeKind, author Author) Desired {
	n := d
	n.Generation++
	n.By, n.At = author.By, author.At
	n.Template, n.HostNames, n.Traffic = d.Template.Clone(), slices.Clone(d.HostNames), slices.Clone(d.Traffic)

	n.ChangeIndex = d.ChangeIndex.with(rule, d.Generation)
	n.Paused = d.Paused && rule.abort == keepsAbort

	n.Changes = list.Filter(d.Changes, func(c Change) bool {
		return c.Generation > n.Generation-MaxChanges || c.Generation == n.lastRequest()
	})
	n.Changes = append(n.Changes, Change{Generation: n.Generation, Kind: kind, By: author.By, At: author.At})
	return n
}

// LastChange returns the change that produced d, for the caller of [Desired.Next] to describe. It is nil if there is none.
func (d *Desired) LastChange() *Change {
	if last := len(d.Changes) - 1; last >= 0 && d.Changes[last].Generation == d.Generation {
		return &d.Changes[last]
	}
	return nil
}

// SetAuthor records who made the last change, and when.
func (d *Desired) SetAuthor(a Author) {
	d.By, d.At = a.By, a.At
	if c := d.LastChange(); c != nil {
		c.By, c.At = a.By, a.At
	}
}

// ChangeAt returns the change with the given generation. A kind that differs from the stored one selects a command that found
// nothing to change, and so waits for that generation. A change that is not stored counts as a deploy.
func (d Desired) ChangeAt(generation int32, kind ChangeKind) Change {
	c, stored := list.Find(d.Changes, func(c Change) bool { return c.Generation == generation })
	if _, known := changeRules[kind]; known && kind != c.Kind {
		return Change{Generation: generation, Kind: kind}
	}
	if stored {
		return c
	}
	c = Change{Generation: generation, Kind: ChangeDeploy}
	if generation == d.Generation {
		c.By, c.At = d.By, d.At
	}
	return c
}
