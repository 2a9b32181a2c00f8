package relay

import "github.com/fairlead-platform/fairlead/internal/stream/viewclient"

// CacheStatus returns the status of the cached views and the upstream connection.
func (r *Relay) CacheStatus() viewclient.Status { return r.client.Status() }
