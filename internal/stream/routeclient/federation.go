package routeclient

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
)

var federationFile = cachefile.Format{Magic: "fairlead-federation", Description: "the peers and exports", Version: 1}

// federationCache passes the leader's multi-region state to the gateway, and keeps it on disk. It is
// safe for concurrent use.
type federationCache struct {
	holder   *federation.Holder
	path     string
	warnings *reconnect.Warnings
	dirty    chan struct{}

	latest    atomic.Pointer[json.RawMessage]
	persisted json.RawMessage // used only by run
}

// openFederationCache loads the file at path into holder.
func openFederationCache(holder *federation.Holder, path string, warnings *reconnect.Warnings) *federationCache {
	f := &federationCache{holder: holder, path: path, warnings: warnings, dirty: make(chan struct{}, 1)}
	f.persisted = json.RawMessage("{}") // a region without peers needs no file
	warnings.Add(federationFile.Load(path, &f.persisted).Warnings...)
	if err := f.apply(f.persisted); err != nil {
		warnings.Add(err.Error())
	}
	return f
}

func (f *federationCache) apply(encoded json.RawMessage) error {
	var state federation.GatewayState
	if err := json.Unmarshal(encoded, &state); err != nil {
		return fmt.Errorf("cannot decode the peers and exports: %w", err)
	}
	f.holder.Update(state.ApplyTo)
	f.latest.Store(&encoded)
	notify.Signal(f.dirty)
	return nil
}

// run writes each change to disk until ctx is done.
func (f *federationCache) run(ctx context.Context) {
	var failing bool
	cachefile.FlushLoop(ctx, f.dirty, func() bool {
		err := f.persist()
		if err != nil && !failing {
			f.warnings.Add(err.Error())
		}
		failing = err != nil
		return !failing
	})
}

func (f *federationCache) persist() error {
	latest := f.latest.Load()
	if latest == nil || bytes.Equal(*latest, f.persisted) {
		return nil
	}
	if err := federationFile.Save(f.path, *latest); err != nil {
		return err
	}
	f.persisted = *latest
	return nil
}
