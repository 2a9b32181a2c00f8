package routeclient

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

// Status describes the cached route table and the connection.
type Status struct {
	// Version and Digest identify the last table received. They are zero if there is none.
	Version view.Version
	Digest  string
	// PersistedVersion is the version on disk. PersistError is set if the last write failed.
	PersistedVersion view.Version
	PersistError     string
	// Epoch is the highest epoch seen in the most recently seen incarnation.
	Epoch view.Epoch
	// Source is where the table came from: "disk", "stream", or empty if there is none.
	Source string
	// Connected reports whether Server has accepted the stream.
	Connected bool
	Server    string
	// Age is the time since the last server message. Until one arrives, it is the age of the cache
	// file, or zero without a file.
	Age time.Duration
	// NackReasons explains, per service, why the served route differs from the one received.
	NackReasons map[string]string
	// Orphaned lists services that are still served although the latest table omits them.
	Orphaned []string
	// Warnings lists recent messages for the operator, oldest first.
	Warnings []string
}

const maxWarnings = 16

// Status returns the client's current status.
func (c *Client) Status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Status{
		Connected: c.serverAddr != "", Server: c.serverAddr,
		Epoch: c.latest.Epoch(), NackReasons: c.latest.NackReasons(), Orphaned: c.latest.Orphaned(),
		Warnings: append([]string(nil), c.warnings...),
	}
	if t := c.latest.Received(); t != nil {
		s.Version, s.Digest, s.Source = t.Version, t.Digest.String(), cachefile.SourceStream
		if t == c.fromDisk {
			s.Source = cachefile.SourceDisk
		}
	}
	if t := c.persisted.Received(); t != nil {
		s.PersistedVersion = t.Version
	}
	if c.persistErr != nil {
		s.PersistError = c.persistErr.Error()
	}
	if !c.lastSeen.IsZero() {
		s.Age = max(0, time.Since(c.lastSeen))
	}
	return s
}

// warnLocked logs a warning and adds it to Status, unless it repeats the previous one.
func (c *Client) warnLocked(text string) {
	if n := len(c.warnings); n > 0 && c.warnings[n-1] == text {
		return
	}
	c.cfg.Log.Warn(text, "gateway", c.cfg.Name)
	c.warnings = append(c.warnings, text)
	c.warnings = c.warnings[max(0, len(c.warnings)-maxWarnings):]
	c.statusChanged.Notify()
}
