package logs

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// deletionsKeptFor is how long after its retention the deletion of a log is still reported.
const deletionsKeptFor = 30 * 24 * time.Hour

// part is the start of a log that could be deleted.
type part struct {
	log     *Log
	through int // the number of a segment
	until   time.Time
	failed  bool
	weight  int64 // what it adds to its log's earlier parts
}

// share is what a workload has of a limited resource.
type share struct {
	total int64
	parts []part
}

type workloadKey struct{ name, uid string }

// shares divides a resource among workloads.
type shares map[workloadKey]*share

func (all shares) of(l *Log) *share {
	key := workloadKey{l.Service, l.WorkloadUID}
	if all[key] == nil {
		all[key] = new(share)
	}
	return all[key]
}

func (all shares) total() (sum int64) {
	for _, s := range all {
		sum += s.total
	}
	return sum
}

// excess returns the parts to delete so that the total fits a limit. Each is taken from the workload that has the
// most, so that a flood erases only its own history. It frees a little more, so as not to run again at once.
func (all shares) excess(limit int64, order func(a, b part) int) (parts []part) {
	total := all.total()
	if total <= limit {
		return nil
	}
	for _, s := range all {
		slices.SortStableFunc(s.parts, order)
	}
	for total > limit-limit/20 {
		var largest *share
		for _, s := range all {
			if len(s.parts) > 0 && (largest == nil || s.total > largest.total) {
				largest = s
			}
		}
		if largest == nil {
			break
		}
		p := largest.parts[0]
		largest.parts, largest.total, total = largest.parts[1:], largest.total-p.weight, total-p.weight
		parts = append(parts, p)
	}
	return parts
}

func oldestFirst(a, b part) int { return a.until.Compare(b.until) }

func successesFirst(a, b part) int {
	switch {
	case a.failed == b.failed:
		return oldestFirst(a, b)
	case a.failed:
		return 1
	}
	return -1
}

// inventory is what the logs take of the disk.
type inventory struct {
	bytes, logs shares
	expired     []part
	gone        []part
}

// add accounts for a log, of which the parts that end before cutoff have expired.
func (inv *inventory) add(l *Log, cutoff time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	removed, bytes := l.source == nil, inv.bytes.of(l)
	if removed && l.state.Ended.IsZero() { // it was not adopted
		l.state.Ended, l.unsaved = time.Now(), true
	}
	bytes.total += blockBytes // the record
	p := part{log: l, until: l.state.Deleted.Until, failed: l.state.Failed}
	if removed && l.state.gone() {
		inv.gone = append(inv.gone, p)
		return
	}
	offer := func() {
		if p.until.Before(cutoff) {
			inv.expired, bytes.total = append(inv.expired, p), bytes.total-p.weight
		} else {
			bytes.parts = append(bytes.parts, p)
		}
	}
	deletable := len(settled(l.segments))
	for i, seg := range l.segments {
		bytes.total += seg.diskBytes()
		if p.through, p.weight = seg.number, seg.diskBytes(); seg.last.After(p.until) {
			p.until = seg.last
		}
		if isLast := removed && i == len(l.segments)-1; i < deletable && !isLast {
			offer()
		}
	}
	if !removed {
		return
	}
	if len(l.segments) == 0 {
		p.until = l.state.Ended
	}
	p.through, p.weight = l.state.Newest, p.weight+blockBytes
	offer()
	if count := inv.logs.of(l); !p.until.Before(cutoff) {
		p.weight = 1
		count.total, count.parts = count.total+1, append(count.parts, p)
	}
}

// trim deletes the output that is too old, or does not fit the budget.
func (s *Store) trim(now time.Time) (failure error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	inv := inventory{bytes: shares{}, logs: shares{}}
	for _, l := range s.all() {
		inv.add(l, now.Add(-s.cfg.Retention))
	}
	deleteAll := func(parts []part, reason string) {
		for _, p := range parts {
			if state, _ := p.log.status(); p.through > state.Deleted.Through || state.Deleted.Reason == "" {
				failure = cmp.Or(failure, p.log.delete(deletion{Through: p.through, Until: p.until, Reason: reason}))
			}
		}
	}
	used := inv.bytes.total()
	limit := s.budget.bytesOn(s.measure(), used)
	reason := fmt.Sprintf("the host keeps at most %d MiB of logs", limit>>20)
	if limit < s.budget.bytes {
		reason = "the host's disk was nearly full"
	}
	deleteAll(inv.expired, "it was older than "+formatPeriod(s.cfg.Retention))
	deleteAll(inv.bytes.excess(limit, oldestFirst), reason)
	deleteAll(inv.logs.excess(s.budget.logs, successesFirst), fmt.Sprintf("the host keeps the logs of at most %d instances", s.budget.logs))
	s.bytes.Store(inv.bytes.total())
	return errors.Join(failure, s.forgetDeletions(inv.gone, now))
}

// forgetDeletions removes the records of deleted logs. To tell readers of the deletion, it keeps the newest of each
// workload and, as far as there is room, of each revision.
func (s *Store) forgetDeletions(gone []part, now time.Time) (failure error) {
	slices.SortFunc(gone, func(a, b part) int { return oldestFirst(b, a) })
	workloads, revisions := map[workloadKey]bool{}, map[string]bool{}
	for _, p := range gone {
		key := workloadKey{p.log.Service, p.log.WorkloadUID}
		hasRoom := int64(len(revisions)) < s.budget.logs/10
		needed := !workloads[key] || hasRoom && !revisions[p.log.RevisionUID]
		if needed && now.Sub(p.until)-s.cfg.Retention < deletionsKeptFor {
			workloads[key], revisions[p.log.RevisionUID] = true, true
		} else {
			failure = cmp.Or(failure, s.forget(p.log))
		}
	}
	return failure
}

// Erase deletes the logs of the named workloads, and leaves no mark. It fails if one of them still has an instance.
func (s *Store) Erase(workloads []string) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	for _, name := range workloads {
		logs, _ := s.addedAfter(name, 0)
		for _, l := range logs {
			state, source := l.status()
			if source != nil {
				return errcode.New(errcode.Conflict, "", "instance %s has not been removed yet", l.ID)
			}
			if err := l.delete(deletion{Through: state.Newest, Until: time.Now(), Reason: "its workload was deleted"}); err != nil {
				return err
			}
			if err := s.forget(l); err != nil {
				return err
			}
		}
	}
	return nil
}

func formatPeriod(d time.Duration) string {
	const day = 24 * time.Hour
	if d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}
	return fmt.Sprintf("%gh", d.Hours())
}
