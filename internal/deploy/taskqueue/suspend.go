package taskqueue

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// suspendedError is the last error of a task that a restore has suspended.
const suspendedError = "suspended by a restore: it may have run since the backup"

func (t *task) suspended() bool { return t.State == TaskFailed && t.LastError == suspendedError }

// A Suspender marks the unfinished tasks in a backup as failed, because they may have run since. An
// operator can then requeue or purge them, and new tasks do not wait for that. It changes only the
// users' queues. The zero value is ready to use.
type Suspender struct {
	docs map[string][]store.Document // by queue; segments lack their payloads
}

// Add takes note of a document of the backup. It ignores those that do not belong to a user's queue.
func (x *Suspender) Add(d store.Document) {
	name, _, _ := strings.Cut(d.Name, separator)
	if !slices.Contains(suspenderKinds, d.Kind) || tasklimit.CheckUserQueue(name) != nil {
		return
	}
	if g := new(segment); d.Kind == kindSegment && json.Unmarshal(d.Body, g) == nil {
		clear(g.Data)
		d.Body, _ = json.Marshal(g) // it was decoded from JSON
	}
	if x.docs == nil {
		x.docs = map[string][]store.Document{}
	}
	x.docs[name] = append(x.docs[name], d)
}

// suspenderKinds is in the order in which a queue is loaded.
var suspenderKinds = []string{Kind, kindSegment, kindPage}

// Suspend returns the documents that replace or add to those of the backup, and the number of suspended
// tasks of each queue that has any. It leaves a corrupt queue as it is.
func (x *Suspender) Suspend() (changed []store.Document, tasks map[string]int, err error) {
	tasks = map[string]int{}
	for name, docs := range x.docs {
		slices.SortFunc(docs, func(a, b store.Document) int {
			return cmp.Or(cmp.Compare(slices.Index(suspenderKinds, a.Kind), slices.Index(suspenderKinds, b.Kind)), cmp.Compare(a.Name, b.Name))
		})
		s := restore(name, docs, time.Time{})
		if s.suspendAll(); s.suspended == 0 {
			continue
		}
		writes, err := s.writes()
		if err != nil {
			return nil, nil, err
		}
		for _, w := range writes {
			changed = append(changed, store.Document{Key: w.Key, Body: w.Body})
		}
		tasks[name] = s.suspended
	}
	return changed, tasks, nil
}

// suspendAll marks every task that may still run as failed. It changes only the head and pages.
func (s *state) suspendAll() {
	tasks := slices.DeleteFunc(slices.Collect(maps.Values(s.tasks)), func(t *task) bool { return t.State == TaskFailed })
	for _, t := range tasks {
		s.unlink(t)
	}
	for s.fresh > 0 {
		tasks = append(tasks, s.takeFresh())
	}
	for _, t := range tasks {
		t.State, t.LastError = TaskFailed, suspendedError
		s.link(t, time.Time{})
	}
}
