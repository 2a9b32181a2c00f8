// Package timeline keeps a week of what the leader has measured about services, hosts and volumes.
//
// The leader writes one file to the bucket for each minute, and sums every ten of those into another. It keeps the
// files' records in memory, by subject, and a new leader reads them back. The fields of a record are fixed, and so
// are the two resolutions.
package timeline

import (
	"context"
	"log/slog"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
)

const (
	sampleInterval = 10 * time.Second
	// finalWriteTimeout limits how long the last file of a term delays the next leader.
	finalWriteTimeout = time.Second
)

// Recorder records and returns timelines. It is safe for concurrent use.
type Recorder struct {
	Bucket bucket.Bucket
	// Measure returns the counts since its previous call, and the current levels and changes. The records' seconds are
	// ignored. It is called once more when a term has ended, and must then return at once.
	Measure func() Records
	Log     *slog.Logger

	term leader.Local[history]
}

// history is the state of one term.
type history struct {
	*Recorder
	storageDue chan struct{}

	// Only the goroutine that samples uses these.
	sampledAt time.Time
	states    map[changeKey]string // of the changes in the previous sample

	mu        sync.Mutex
	open      Records // the current minute
	openStart int64
	series    map[Subject]*[resolutions]series
	files     map[fileID]fileState
	unwritten map[fileID]*pb.TimelineFile
	loaded    bool // files has all that the bucket had when the term began
}

type changeKey struct {
	Subject
	changeID
}

type fileState int

const (
	inMemory fileState = iota + 1
	corrupt
)

// Lead implements [leader.Component].
func (r *Recorder) Lead(t *leader.Term) {
	h := r.newHistory()
	r.term.Set(t, h)
	t.Go(h.run)
}

func (r *Recorder) newHistory() *history {
	now := time.Now()
	return &history{
		Recorder: r, storageDue: make(chan struct{}, 1), sampledAt: now, open: Records{}, openStart: now.Unix(),
		series: map[Subject]*[resolutions]series{}, files: map[fileID]fileState{}, unwritten: map[fileID]*pb.TimelineFile{},
	}
}

func (h *history) run(ctx context.Context) {
	var storing sync.WaitGroup
	storing.Go(func() { h.runStorage(ctx) })
	for retry.Sleep(ctx, time.Until(time.Now().Truncate(sampleInterval).Add(sampleInterval))) {
		measured, elapsed := h.Measure(), time.Since(h.sampledAt)
		h.sampledAt = h.sampledAt.Add(elapsed)
		h.add(measured, elapsed)
		if fine.startOf(time.Now().Unix()) != fine.startOf(h.openStart) {
			h.closeMinute()
			notify.Signal(h.storageDue)
		}
	}
	storing.Wait()
	h.add(h.Measure(), 0) // it has only what outlasts the term
	h.closeMinute()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalWriteTimeout)
	defer cancel()
	if err := h.write(ctx); err != nil {
		h.Log.Warn("cannot store the latest history of traffic and usage; it is lost", "error", err)
	}
}

// add adds a measurement to the current minute.
func (h *history) add(measured Records, elapsed time.Duration) {
	h.omitKnownChanges(measured)
	h.mu.Lock()
	defer h.mu.Unlock()
	for subject, record := range measured {
		record.Seconds = uint32(elapsed.Round(time.Second).Seconds())
		extend(h.open.Of(subject), record)
	}
	h.open.limitFailures()
}

// omitKnownChanges leaves only the changes that are new, or have a new state.
func (h *history) omitKnownChanges(measured Records) {
	states := map[changeKey]string{}
	for subject, record := range measured {
		var news []*pb.ServiceChange
		for _, c := range record.GetChanges() {
			key := changeKey{subject, idOf(c)}
			if state, known := h.states[key]; !known || state != c.GetState() {
				news = append(news, c)
			}
			states[key] = c.GetState()
		}
		record.Changes = news
	}
	h.states = states
}

func (h *history) closeMinute() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.open) > 0 {
		h.createLocked(fileID{fine, h.openStart}, newFile(h.open))
	}
	h.open, h.openStart = Records{}, time.Now().Unix()
}

// createLocked adds a file that has yet to be written.
func (h *history) createLocked(id fileID, file *pb.TimelineFile) {
	h.addLocked(id, file)
	h.unwritten[id] = file
}

func (h *history) addLocked(id fileID, file *pb.TimelineFile) {
	h.files[id] = inMemory
	for _, e := range file.GetEntries() {
		subject := Subject(e.GetSubject())
		if h.series[subject] == nil {
			h.series[subject] = new([resolutions]series)
		}
		s := &h.series[subject][id.resolution]
		*s = s.with(id.start, e.GetRecord())
	}
}

// summedLocked returns the starts of the coarse periods that have a file.
func (h *history) summedLocked() map[int64]bool {
	starts := map[int64]bool{}
	for id, state := range h.files {
		if id.resolution == coarse && state == inMemory {
			starts[id.start] = true
		}
	}
	return starts
}
