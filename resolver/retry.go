package resolver

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/balance"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// replacementWait limits how long [Resolver.AwaitRetry] waits for a second instance.
const replacementWait = 3 * time.Second

// AwaitRetry reports whether a request may be sent to another instance, after those with the IDs in droppedBy
// received it and closed the connection without answering. The request may have crashed them.
//
// It returns true at once unless that puts the service's last instance at risk. In that case it returns false
// after two drops. After one, it waits for a replacement, for at most 3 s or half of the time until ctx's
// deadline, and returns true unless ctx is done.
func (r *Resolver) AwaitRetry(ctx context.Context, service string, droppedBy []string) bool {
	limit := replacementWait
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	for end := time.Now().Add(limit); len(droppedBy) > 0; {
		resolution, _ := r.Resolve(service) // without a view, nothing is known to be at risk
		others := balance.CountUsable(resolution.View, "", 2, droppedBy...)
		switch {
		case resolution.View == nil || others >= 2:
			return true
		case len(droppedBy) > 1:
			return false
		case others == 0 || !time.Now().Before(end):
			return true
		case !retry.Sleep(ctx, min(50*time.Millisecond, time.Until(end))):
			return false
		}
	}
	return true
}
