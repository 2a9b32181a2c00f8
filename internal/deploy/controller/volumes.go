package controller

import (
	"context"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

func (sc *storeCache) volume(name string) service.Doc[service.Volume] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.volumes[name]
}

// bindVolumes records that host has the data of t's local volumes. It must succeed before an instance
// of t is assigned there, and fails if the data is on another host.
func (w *writer) bindVolumes(ctx context.Context, t service.Template, host string) error {
	var writes []any
	for _, name := range t.LocalVolumes() {
		switch v := w.cache.volume(name); v.Value.Host {
		case host:
		case "":
			writes = append(writes, put(key(service.KindVolume, name), v.Version, service.Volume{Host: host}))
		default:
			return fmt.Errorf("cannot use volume %s on host %s: its data is on host %s", name, host, v.Value.Host)
		}
	}
	if len(writes) == 0 {
		return nil
	}
	_, err := w.commit(ctx, writes...)
	return err
}

// BindVolumes records that host has the data of t's local volumes, for another controller that is about
// to assign an instance of t to it. It fails if the data is on another host.
func (c *Controller) BindVolumes(ctx context.Context, t service.Template, host string) error {
	term, err := c.awaitTerm(ctx)
	if err != nil {
		return err
	}
	return term.writer.bindVolumes(ctx, t, host)
}
