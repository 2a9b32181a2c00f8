package taskqueue

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Kind is the document kind of a queue's head record, which has the queue's name. The kinds of its
// other records start with Kind, and their names with the queue's name and a separator.
const Kind = "queue"

const (
	kindSegment = Kind + "-segment"
	kindPage    = Kind + "-page"
	kindKey     = Kind + "-key"
	separator   = "#"

	// pageSize is the number of consecutive task IDs that share a page record.
	pageSize = 128
)

// head is written by every commit, conditionally on its version, which protects the other records.
type head struct {
	ID        string    `json:"id"`
	Spec      Spec      `json:"spec"`
	CreatedAt time.Time `json:"createdAt"`
	Published int64     `json:"published"`
	Next      int64     `json:"next"` // no task from this ID on has been leased
	Completed int       `json:"completed"`
}

// publishKey records a publish that had an idempotency key.
type publishKey struct {
	Key    string    `json:"key"`
	Digest string    `json:"digest"`
	First  int64     `json:"first"`
	At     time.Time `json:"at"`
}

// Results of an attempt, as metric labels.
const (
	resultCompleted = "completed"
	resultFailed    = "failed"
	resultExpired   = "expired"
	resultRefunded  = "refunded"
)

// changes tracks how a state differs from the store.
type changes struct {
	version       uint64 // of the stored head; zero if there is none
	dirtyHead     bool
	dirtySegments map[int64]*segment // by first ID; nil if deleted
	dirtyPages    map[int64]bool
	dirtyKeys     map[string]bool
	unreadable    []store.Key // all records of a corrupt queue, except its head
	doomed        []store.Key // records of a corrupt queue that is being deleted
	results       map[string]int
}

func newChanges() changes {
	return changes{dirtySegments: map[int64]*segment{}, dirtyPages: map[int64]bool{}, dirtyKeys: map[string]bool{}, results: map[string]int{}}
}

// committed records that the store holds the state, with its head at version.
func (s *state) committed(version uint64) {
	s.changes = newChanges()
	if s.exists() {
		s.version = version
	}
}

// writes returns the writes that bring the store up to date, if any.
func (s *state) writes() ([]store.Write, error) {
	writes := map[store.Key]store.Write{}
	var errs []error
	write := func(key store.Key, exists bool, value any) store.Write {
		if !exists {
			return store.Write{Key: key, Unconditional: true, Delete: true}
		}
		var body bytes.Buffer
		enc := json.NewEncoder(&body)
		enc.SetEscapeHTML(false) // payloads must not change
		errs = append(errs, enc.Encode(value))
		return store.Write{Key: key, Unconditional: true, Body: body.Bytes()}
	}
	add := func(kind, suffix string, exists bool, value any) {
		key := store.Key{Kind: kind, Name: s.name + separator + suffix}
		writes[key] = write(key, exists, value)
	}
	for _, key := range s.doomed {
		writes[key] = write(key, false, nil)
	}
	for first, g := range s.dirtySegments {
		add(kindSegment, fmt.Sprintf("%016x", first), g != nil, g)
	}
	for page := range s.dirtyPages {
		var tasks []*task
		for id := page * pageSize; id < (page+1)*pageSize; id++ {
			if t := s.tasks[id]; t != nil {
				tasks = append(tasks, t)
			}
		}
		add(kindPage, fmt.Sprintf("%016x", page), len(tasks) > 0, tasks)
	}
	for key := range s.dirtyKeys {
		add(kindKey, key, s.keys[key] != nil, s.keys[key])
	}
	if len(writes) == 0 && !s.dirtyHead {
		return nil, nil
	}
	h := write(store.Key{Kind: Kind, Name: s.name}, s.exists(), s.head)
	h.Unconditional, h.Expect = h.Delete && s.version == 0, s.version
	return append([]store.Write{h}, slices.SortedFunc(maps.Values(writes), func(a, b store.Write) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	})...), errors.Join(errs...)
}

// restore rebuilds a queue from its head, followed by its segments and other records in key order.
// Every lease starts again at now. If a record is invalid, the queue can only be deleted.
func restore(name string, docs []store.Document, now time.Time) *state {
	s := newState(name)
	for _, doc := range docs {
		if err := s.restoreRecord(doc, now); err != nil {
			bad := newState(name)
			bad.head, bad.version = head{ID: s.head.ID, Spec: Spec{Name: name, Job: s.head.Spec.Job}}, docs[0].Version
			bad.corrupt = reject(errcode.NeedsOperator, ReasonQueueCorrupt, "restore a backup, or run `fairlead delete queue/"+name+" --force`",
				"queue %s has an invalid record %s: %w", name, doc.Key, err)
			for _, doc := range docs[1:] {
				bad.unreadable = append(bad.unreadable, doc.Key)
			}
			return bad
		}
	}
	for _, g := range s.segments {
		s.fresh += s.freshIn(g)
		for i, data := range g.Data {
			if id := g.First + int64(i); id < s.head.Next && s.tasks[id] == nil {
				g.Data[i], g.garbage = nil, true
			} else {
				s.bytes += int64(len(data))
			}
		}
	}
	slices.SortFunc(s.keyOrder, func(a, b *publishKey) int { return cmp.Compare(a.First, b.First) })
	if len(docs) > 0 {
		s.committed(docs[0].Version)
	}
	return s
}

func (s *state) restoreRecord(doc store.Document, now time.Time) error {
	switch doc.Kind {
	case Kind:
		if err := json.Unmarshal(doc.Body, &s.head); err != nil {
			return err
		}
		if s.head.ID == "" || s.head.Next < 0 || s.head.Next > s.head.Published {
			return errors.New("the ID or position is invalid")
		}
	case kindSegment:
		g := new(segment)
		if err := json.Unmarshal(doc.Body, g); err != nil {
			return err
		}
		if g.Count < 1 || g.First < 0 || g.end() > s.head.Published || s.seek(g.First) < len(s.segments) || g.Run == "" && len(g.Data) != g.Count {
			return errors.New("the task IDs are invalid")
		}
		s.segments = append(s.segments, g)
	case kindPage:
		var tasks []task
		if err := json.Unmarshal(doc.Body, &tasks); err != nil {
			return err
		}
		for _, t := range tasks {
			i := s.seek(t.ID)
			known := slices.Contains([]TaskState{TaskReady, TaskLeased, TaskRetrying, TaskFailed}, t.State)
			if !known || (t.State == TaskLeased) != (t.Nonce != "") || t.State == TaskLeased && t.Attempts < 1 ||
				i == len(s.segments) || t.ID < s.segments[i].First || t.ID >= s.head.Next || s.tasks[t.ID] != nil {
				return fmt.Errorf("task %d is invalid", t.ID)
			}
			if t.segment = s.segments[i]; t.State == TaskRetrying {
				// The clock may have been ahead, and may yet be corrected. This makes the time monotonic.
				t.RetryAt = now.Add(min(t.RetryAt.Sub(now), t.backoff()))
			}
			s.link(&t, now)
		}
	case kindKey:
		k := new(publishKey)
		if err := json.Unmarshal(doc.Body, k); err != nil {
			return err
		}
		if k.At.After(now) {
			k.At = now
		}
		s.keys[k.Key], s.keyOrder = k, append(s.keyOrder, k)
	}
	return nil
}
