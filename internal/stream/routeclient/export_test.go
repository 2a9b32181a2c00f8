package routeclient

import (
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

// Writes returns the number of completed file writes.
func (c *Client) Writes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.writes
}

// State adds the state of the cache to Status.
type State struct {
	Status
	Version, PersistedVersion view.Version
	PersistError              string
	Epoch                     view.Epoch
	Source                    string
	Orphaned                  []string
	Warnings                  []string
}

func (c *Client) State() State {
	s := State{Status: c.Status()}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.Epoch, s.Orphaned, s.Warnings = c.latest.Epoch(), c.latest.Orphaned(), c.warnings.Recent()
	if t := c.latest.Received(); t != nil {
		s.Version, s.Source = t.Version, cachefile.SourceStream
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
	return s
}
