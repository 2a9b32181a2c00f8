package viewclient

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

// Status says what is held, how old it is, and what is wrong with it.
type Status struct {
	// Connected to Control, which has welcomed this subscriber.
	Connected bool
	Control   string
	// Age is how long ago a control was last heard; before any was, how long
	// ago the newest file was written. Zero when there is neither.
	Age time.Duration
	// Views by service.
	Views []ViewStatus
	// Refusals counts views that were not taken: lower ones, and such as did not fit.
	Refusals uint64
	// Shed is how long what takes no traffic from trouble waits at the plane, where
	// that is longer than it should; zero is not.
	Shed time.Duration
	// KeepError says why what is held is not on disk; empty where it is.
	KeepError string
	// Notes are what a person should know, the latest last.
	Notes []string
}

// ViewStatus is one service's view.
type ViewStatus struct {
	Service string
	// Version as the plane told it, and the one on disk; zero is none.
	Version, Keeps view.Version
	// Source is SourceDisk or SourceStream; SourceNone where nothing is held.
	Source string
	// Objection says why what is picked by is not what was told.
	Objection string
	// Refused says why the plane does not give it.
	Refused string
	// Crowded says that it is refused for want of room alone, and not by the
	// service's policy: it is asked for again by itself.
	Crowded bool
}

// Status says how the holder stands now.
func (h *Client) Status() Status {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.conn.status()
	s.Notes, s.Refusals = slices.Clone(h.notes), h.refusals
	if h.keepErr != nil {
		s.KeepError = h.keepErr.Error()
	}
	for service, x := range h.held {
		s.Views = append(s.Views, x.status(service))
	}
	slices.SortFunc(s.Views, func(a, b ViewStatus) int { return cmp.Compare(a.Service, b.Service) })
	return s
}

// ServiceStatus is how one service's view stands, and how old what is known is.
func (h *Client) ServiceStatus(service string) (v ViewStatus, age time.Duration, connected bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if x := h.held[service]; x != nil {
		v = x.status(service)
	}
	s := h.conn.status()
	return v, s.Age, s.Connected
}

func (x *holding) status(service string) ViewStatus {
	v := ViewStatus{Service: service, Objection: x.held.Objection(), Refused: x.refused, Crowded: x.crowded}
	if d := x.asleep; d != nil {
		v.Version, v.Keeps, v.Source, v.Objection = d.Told.Version, d.Told.Version, cachefile.SourceDisk, d.Objection
		return v
	}
	if t := x.held.Told(); t != nil {
		v.Version, v.Source = t.Version, cachefile.SourceStream
		if x.held == x.fromDisk {
			v.Source = cachefile.SourceDisk
		}
	}
	if t := x.kept.Told(); t != nil {
		v.Keeps = t.Version
	}
	return v
}

// Warn is noteLocked.
func (h *Client) Warn(text string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.noteLocked(text)
}

// Changed is closed at the next change of Status, ages apart.
func (h *Client) Changed() <-chan struct{} { return h.changed.Wait() }

// noteLocked is for a person: said in Status and in the log.
func (h *Client) noteLocked(text string) {
	if n := len(h.notes); n > 0 && h.notes[n-1] == text {
		return
	}
	h.cfg.Log.Warn(text, "subscriber", h.cfg.Name)
	h.notes = append(h.notes, text)
	h.notes = h.notes[max(0, len(h.notes)-maxNotes):]
	h.changed.Notify()
}

// maxNotes limits Status.Notes.
const maxNotes = 16

// Kinds of [Event].
const (
	Connected           = "connected"
	Disconnected        = "disconnected"
	ViewTaken           = "view taken"
	ViewRefused         = "view refused"
	ViewGuarded         = "view guarded"
	SubscriptionRefused = "subscription refused"
)

// Event reports a change of the connection or of a subscription.
type Event struct {
	Kind, Service, Plane, Why string
	Version                   view.Version
}

// Epoch returns the epoch last received, or the one on disk after a restart.
func (h *Client) Epoch() view.Epoch {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.marks.Last()
}

// Region returns the region that came with Epoch.
func (h *Client) Region() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.marks.Region
}

// Told is a service's view as the plane sent it; nil where none is held.
func (h *Client) Told(service string) *view.Service {
	_, held := h.newest(service)
	return held.Told()
}

// Connected says whether a control, or a relay, has welcomed this subscriber.
func (h *Client) Connected() bool { return h.conn.status().Connected }

// Age is how long ago a control was heard; zero while one is followed.
func (h *Client) Age() time.Duration {
	if s := h.conn.status(); !s.Connected {
		return s.Age
	}
	return 0
}
