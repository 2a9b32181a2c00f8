package evidence

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// LoadService returns one service's evidence after tick since, including pending ticks. It decodes
// one segment at a time. If some are unreadable, it returns the rest along with an error.
func (k *Archive) LoadService(ctx context.Context, since int64, service string) (Retained, error) {
	out := Retained{Names: map[uint32]InstanceRef{}}
	waiting, names := k.snapshotPending()
	list, err := k.bucket.List(ctx, k.prefix)
	if err != nil {
		err = fmt.Errorf("cannot list evidence segments: %w", err)
	}
	errs := []error{err}
	for _, info := range list {
		_, last, ok := parseSegmentName(info.Name, k.prefix)
		if !ok || last <= since {
			continue
		}
		s, err := k.read(ctx, info.Name)
		if ctx.Err() != nil {
			return out, ctx.Err()
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out.appendTicks(s.Ticks, s.Instances, since, service)
	}
	out.appendTicks(waiting, names, max(since, out.Last), service)
	return out, errors.Join(errs...)
}

// snapshotPending returns a copy of the unwritten ticks and their instances.
func (k *Archive) snapshotPending() (ticks []Tick, names []InstanceRef) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.pending), k.instancesIn(k.pending)
}

// appendTicks adds the service's rows from the ticks after since. It keeps empty ticks, because they
// differ from lost ones.
func (o *Retained) appendTicks(ticks []Tick, names []InstanceRef, since int64, service string) {
	inService := map[uint32]bool{}
	for _, n := range names {
		if n.Service == service {
			inService[n.Handle], o.Names[n.Handle] = true, n
		}
	}
	for _, t := range ticks {
		if t.Number <= since {
			continue
		}
		own := Tick{Number: t.Number, NewLeader: t.NewLeader}
		for _, r := range t.Rows {
			if inService[r.Instance] {
				own.Rows = append(own.Rows, r)
			}
		}
		o.Ticks, o.Last = append(o.Ticks, own), max(o.Last, t.Number)
	}
}
