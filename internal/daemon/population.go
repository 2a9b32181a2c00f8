package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/admission"
)

// This file stores how many clients subscribe to endpoint updates. When they all reconnect
// after a failover, the new leader uses the count to pace them and to know how many to wait for.

const (
	recordInterval = 2 * time.Second // how often changed subscriber counts are saved
)

var kindCounts = kind.New[subscriberCounts]("population")

var subscriberCountKey = records.Key(kindCounts, "subscribers")

// subscriberCounts is the number of clients subscribed to views. The leader stores it so that the
// next leader knows how many clients will reconnect.
type subscriberCounts struct {
	Subscribers int `json:"subscribers"`      // estimated total in the region
	Direct      int `json:"direct,omitempty"` // connected to the leader itself, including relays
	// ByService maps a service name to its number of subscribers, connected or expected to reconnect.
	ByService map[string]int `json:"services,omitempty"`
}

// loadSubscriberCounts returns the stored counts, or the zero value if they are missing or unreadable.
func loadSubscriberCounts(ctx context.Context, s store.Getter, log *slog.Logger) (counts subscriberCounts) {
	d, err := s.Get(ctx, subscriberCountKey)
	if err == nil {
		err = json.Unmarshal(d.Body, &counts)
	}
	if err != nil && !errors.Is(err, store.ErrNotFound) && ctx.Err() == nil {
		log.Warn("cannot read the saved client count; accepting client connections at the minimum rate", "error", err)
	}
	return counts
}

// subscriberRecorder periodically stores the subscriber counts while this replica is the leader.
type subscriberRecorder struct {
	Subscribers          func() int            // current total
	Direct               func() int            // see subscriberCounts
	SubscribersByService func() map[string]int // current subscribers, keyed by service
	Commit               func(context.Context, []store.Write) error
	Floor                admission.MinLimit // minimum rate at which subscribers are admitted
	Log                  *slog.Logger
}

// Run saves significant changes to the subscriber counts until ctx is done. lastSaved is from Load.
func (r subscriberRecorder) Run(ctx context.Context, lastSaved subscriberCounts) {
	for retry.Sleep(ctx, recordInterval) {
		now := subscriberCounts{Subscribers: r.Subscribers(), Direct: r.Direct(), ByService: r.SubscribersByService()}
		limit := r.Floor.RegionLimit(lastSaved.Subscribers)
		change := r.Floor.RegionLimit(now.Subscribers) - limit
		// Write only if a service's or the leader's count changed, or the reconnection limit moved by at least 5%.
		if now.Direct == lastSaved.Direct && maps.Equal(now.ByService, lastSaved.ByService) && 20*max(change, -change) < limit {
			continue
		}
		body, _ := json.Marshal(now) // cannot fail for this type
		if err := r.Commit(ctx, []store.Write{{Key: subscriberCountKey, Unconditional: true, Body: body}}); err != nil {
			r.Log.Warn("cannot store the number of connected clients", "error", err)
			continue
		}
		lastSaved = now
	}
}
