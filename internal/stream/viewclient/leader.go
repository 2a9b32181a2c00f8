package viewclient

import (
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// leaderRecord is what the client persists about the control plane. The highest epochs seen let it
// reject old leaders. The region lets a relay serve from its cache.
type leaderRecord struct {
	viewdiff.HighestEpochs `json:"marks"`
	Region                 string `json:"region,omitempty"`
}

// leaderState fences off former leaders, also after a restart. It is safe for concurrent use.
type leaderState struct {
	path          string
	warnings      *reconnect.Warnings
	persistNeeded chan struct{}

	mu             sync.Mutex
	record         leaderRecord
	seq, persisted int // seq counts the changes of epoch, and persisted is its value on disk
}

func (l *leaderState) current() leaderRecord {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.record
}

// observe records the server's epoch and region, and fails if the server is an outdated leader.
// authenticated means that the connection to the server is trusted.
func (l *leaderState) observe(e view.Epoch, region string, authenticated bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	marks, foreign, err := l.record.ObserveEpoch(e, authenticated)
	if err != nil {
		return err
	}
	if foreign {
		l.warnings.Add("the control plane's database was replaced: epoch " + e.String())
	}
	if l.record.Last() != e {
		l.seq++
		notify.Signal(l.persistNeeded)
	}
	l.record = leaderRecord{marks, region}
	return nil
}

// persist writes the record if the epoch has changed. Calls must not overlap.
func (l *leaderState) persist() error {
	l.mu.Lock()
	record, seq := l.record, l.seq
	l.mu.Unlock()
	if seq == l.persisted {
		return nil
	}
	err := leaderFile.Save(l.path, record)
	if err == nil {
		l.persisted = seq
	}
	return err
}
