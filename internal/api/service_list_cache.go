package api

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// A list is reused for listReuseFactor times as long as it took to compute, up to maxListAge.
const (
	listReuseFactor = 100
	maxListAge      = 15 * time.Second
)

// serviceListCache shares the list of services between callers that accept a stale one, so that its cost
// does not depend on the number of open consoles.
type serviceListCache struct {
	mu                  sync.Mutex // held while the list is computed
	services            []*fairleadv1.ServiceSummary
	computedAt, expires time.Time
}

// get returns the cached list, or else the result of compute. Callers may remove items, but not modify them.
func (c *serviceListCache) get(compute func() ([]*fairleadv1.ServiceSummary, error)) (*fairleadv1.ListServicesResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if start := time.Now(); !start.Before(c.expires) {
		services, err := compute()
		if err != nil {
			return nil, err
		}
		c.services, c.computedAt, c.expires = services, start, start.Add(min(listReuseFactor*time.Since(start), maxListAge))
	}
	return &fairleadv1.ListServicesResponse{Services: slices.Clone(c.services), Age: durationpb.New(time.Since(c.computedAt))}, nil
}
