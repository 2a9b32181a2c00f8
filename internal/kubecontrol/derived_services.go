package kubecontrol

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/kubecontrol/gatewayapi"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
)

// healthWait limits how long a route waits for the first instance of a new service. It covers a probe, and the time
// after which an instance serves without one.
const healthWait = 5 * time.Second

// derivedServices creates the services that stand for the Kubernetes Services of routes, and deletes those that no
// route names.
type derivedServices struct {
	*controller
	// inUse is held for reading from before a service is looked up until a stored route names it.
	inUse   sync.RWMutex
	changes singleflight.Group // by name
}

func (d *derivedServices) ensure(ctx context.Context, s gatewayapi.DerivedService) error {
	name := s.Resource.GetName()
	_, err, _ := d.changes.Do(name, func() (any, error) {
		ctx := d.api.asCluster(ctx, s.Owner)
		stored, err := d.api.inventory.ServiceSettings(ctx, name)
		if err = ignoreNotFound(err); err != nil || stored.GetSet() == s.Owner.Set() && sameSpec(stored, s.Resource) {
			return nil, err
		}
		// The checks that force skips protect an earlier port, which the Kubernetes Service no longer has.
		_, err = d.api.apply(ctx, &pb.ApplyResourcesRequest{Resources: []*pb.Resource{s.Resource}, Force: true})
		if err == nil && stored == nil {
			d.awaitInstance(ctx, name)
		}
		return nil, err
	})
	return err
}

// awaitInstance keeps an edit from sending requests to pods that Fairlead has not checked yet.
func (d *derivedServices) awaitInstance(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, healthWait)
	defer cancel()
	retry.Until(ctx, 50*time.Millisecond, func() bool {
		if health, _ := d.api.health(ctx, name); health.GetHealthy() == 0 { // the wait is limited, so an error only prolongs it
			return false
		}
		clients, err := d.api.discovery.ListSubscribers(ctx, &pb.ListSubscribersRequest{Service: name})
		behind := func(s *pb.SubscriberStatus) bool { return s.GetConnected() && !s.GetCurrent() }
		return err == nil && clients.GetPublished() != "" && !slices.ContainsFunc(clients.GetSubscribers(), behind)
	})
}

// sweep deletes the services that named omits. It takes the lock only if there are any, because that delays edits.
func (d *derivedServices) sweep(ctx context.Context, members map[string]kubeowner.Object, named func(context.Context) (map[string]bool, error)) error {
	findUnused := func() (unused []string, _ error) {
		names, err := named(ctx)
		for key, owner := range members {
			if name := strings.TrimPrefix(key, "Service/"); owner.Resource == gatewayapi.ServicesResource && !names[name] {
				unused = append(unused, name)
			}
		}
		return unused, err
	}
	if unused, err := findUnused(); err != nil || len(unused) == 0 || !d.inUse.TryLock() {
		return err
	}
	defer d.inUse.Unlock()
	unused, err := findUnused()
	if err != nil {
		return err
	}
	for _, name := range unused {
		_, deleteErr := d.api.DeleteResource(d.api.asCluster(ctx, members["Service/"+name]), &pb.DeleteResourceRequest{Kind: "Service", Name: name, Force: true})
		err = errors.Join(err, ignoreNotFound(deleteErr))
	}
	return err
}
