package logs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	followInterval   = 100 * time.Millisecond
	fetchRetryDelay  = 2 * time.Second
	defaultTailLines = 100
	linesPerSend     = 256
	bytesPerSend     = 256 << 10
)

// InstanceLog is the log of one instance.
type InstanceLog struct {
	ID, Service, Revision, RevisionUID string
	Token                              string // signed proof that this host may run the instance
	File                               *File  `json:"-"`
	IsTask                             bool
	Task, Attempt                      int  // for a job
	Complete                           bool `json:"-"` // no more lines will be written
	Crashed                            bool // the instance failed and has not been replaced yet

	// Redact is optional. Archives apply it to their copy, because the secrets may be gone when that is read.
	Redact func(line string) string `json:"-"`
	// Fetch is set if File is a [Mirror]. It updates the file and, with follow, continues until the log is complete.
	Fetch  func(ctx context.Context, follow bool) error `json:"-"`
	copied bool                                         // File is an archive's copy, and not a link to the instance's files
}

// Sender answers the control plane's log requests.
type Sender struct {
	// CurrentLogs returns a new map with the logs of the host's instances, by instance ID.
	CurrentLogs func() map[string]InstanceLog
	Archive     ArchiveDir   // logs of removed instances of failed revisions
	Tasks       *TaskArchive // logs of finished tasks
}

// Send streams the logs that req selects to the control plane, merged in time order. If req asks to
// follow them, it keeps sending new lines until ctx is done.
func (s Sender) Send(ctx context.Context, client pb.HostControlServiceClient, req *pb.LogRequest) error {
	stream, err := client.SendLog(ctx)
	if err != nil {
		return err
	}
	u := &upload{req: req, stream: stream, sources: map[string]*source{}, completed: map[string]bool{}}
	defer u.close()
	for {
		var logs []InstanceLog
		if logs, err = s.matchingLogs(req); err == nil {
			err = u.sendUnread(ctx, logs)
		}
		if err != nil || !req.GetFollow() {
			break
		}
		if !retry.Sleep(ctx, followInterval) {
			return nil
		}
	}
	if err != nil {
		_ = stream.Send(&pb.SendLogRequest{Id: req.GetId(), Error: err.Error()}) // a failure is returned below
	}
	_, err = stream.CloseAndRecv()
	return err
}

// matchingLogs returns the current and archived logs that req selects.
func (s Sender) matchingLogs(req *pb.LogRequest) ([]InstanceLog, error) {
	all := s.CurrentLogs()
	if len(req.GetRetained()) > 0 {
		retained, err := s.Archive.list()
		if err != nil {
			return nil, fmt.Errorf("cannot list retained logs: %w", err)
		}
		for _, log := range append(retained, s.Tasks.list(req.GetRetained())...) {
			if slices.Contains(req.GetRetained(), log.RevisionUID) {
				all[log.ID] = log
			}
		}
	}
	var out []InstanceLog
	for id, log := range all {
		if uids := req.GetRetained(); log.IsTask && !slices.Contains(uids, log.RevisionUID) {
			continue // after a restore, a run can have the name of one that is still running
		}
		if log.Service == req.GetService() && (req.GetInstance() == "" || req.GetInstance() == id) &&
			(req.GetRevision() == "" || req.GetRevision() == log.Revision) && (req.Task == nil || log.IsTask && int(req.GetTask()) == log.Task) {
			out = append(out, log)
		}
	}
	return out, nil
}

// upload is the response to one log request.
type upload struct {
	req       *pb.LogRequest
	stream    pb.HostControlService_SendLogClient
	sources   map[string]*source // by instance ID
	completed map[string]bool    // instance IDs of the complete logs that have been sent
	caughtUp  bool               // the lines that predate the request have been sent
}

// source is an upload's position in one instance's log.
type source struct {
	reader
	log   InstanceLog
	final bool // it is being read for the last time
	err   error
	// note is a problem that the user has yet to be told of.
	note atomic.Pointer[string]
}

// fetch runs [InstanceLog.Fetch] for as long as the request needs it, and calls caughtUp after the first time.
func (src *source) fetch(ctx context.Context, log InstanceLog, follow bool, caughtUp func()) {
	for first, shown := true, ""; first || follow; first = false {
		err := log.Fetch(ctx, !first)
		if err != nil && err.Error() != shown {
			shown = err.Error()
			src.note.Store(new(NotePrefix + shown))
		}
		if first {
			caughtUp()
		} else if err == nil || !retry.Sleep(ctx, fetchRetryDelay) {
			return
		}
	}
}

// sendUnread sends the new lines of the given logs, and the last lines of those that were removed.
func (u *upload) sendUnread(ctx context.Context, logs []InstanceLog) error {
	for _, src := range u.sources {
		src.final = true
	}
	completed := u.completed
	u.completed = map[string]bool{} // rebuilt, to forget logs that have been deleted
	var fetching sync.WaitGroup
	for _, log := range logs {
		if u.completed[log.ID] = log.Complete; completed[log.ID] {
			continue
		}
		if u.sources[log.ID] == nil {
			if u.sources[log.ID] = new(source); log.Fetch != nil && !u.req.GetPrevious() {
				fetching.Add(1)
				go u.sources[log.ID].fetch(ctx, log, u.req.GetFollow(), fetching.Done)
			}
		}
		src := u.sources[log.ID]
		if log.copied && len(src.segments) > 0 { // finish the open files, or their lines would be sent again
			log.File, log.Redact = src.log.File, src.log.Redact
		}
		src.log, src.final = log, log.Complete || !u.req.GetFollow() // the log's token may have been renewed
	}
	if !u.caughtUp {
		fetching.Wait()
	}
	var streams []func() (*pb.LogLine, bool)
	for _, src := range u.sources {
		if src.err = src.refresh(u.paths(src.log)); src.err == nil && !u.caughtUp {
			src.err = src.seekTail(cmp.Or(int(u.req.GetTailLines()), defaultTailLines))
		}
		streams = append(streams, func() (*pb.LogLine, bool) { return src.nextSince(u.req.GetSince()) })
	}
	byTime := func(a, b *pb.LogLine) int { return a.GetTime().AsTime().Compare(b.GetTime().AsTime()) }
	if err := u.send(fleet.MergeSorted(streams, byTime)); err != nil {
		return err
	}
	for id, src := range u.sources {
		if !errors.Is(src.err, io.EOF) {
			return fmt.Errorf("cannot read the log of instance %s: %w", id, src.err)
		}
		if src.final {
			src.close()
			delete(u.sources, id)
		}
	}
	return nil
}

// paths returns the files of a log that may have lines to send.
func (u *upload) paths(log InstanceLog) []string {
	switch {
	case u.req.GetPrevious() && !log.Crashed:
		return []string{log.File.previousPath()}
	case u.req.GetPrevious() || u.caughtUp:
		return log.File.ownPaths()
	default:
		return log.File.allPaths()
	}
}

// send sends lines in batches of limited size.
func (u *upload) send(lines iter.Seq[*pb.LogLine]) error {
	var batch []*pb.LogLine
	size := 0
	for l := range lines {
		batch, size = append(batch, l), size+len(l.GetText())
		if len(batch) < linesPerSend && size < bytesPerSend {
			continue
		}
		if err := u.stream.Send(&pb.SendLogRequest{Id: u.req.GetId(), Lines: batch}); err != nil {
			return err
		}
		batch, size = nil, 0
	}
	if len(batch) == 0 && u.caughtUp {
		return nil
	}
	u.caughtUp = true
	return u.stream.Send(&pb.SendLogRequest{Id: u.req.GetId(), Lines: batch, CaughtUp: true})
}

func (u *upload) close() {
	for _, src := range u.sources {
		src.close()
	}
}

// nextSince returns the next line that is not older than since, which may be nil. When it returns
// false, src.err holds the reason.
func (src *source) nextSince(since *timestamppb.Timestamp) (*pb.LogLine, bool) {
	for src.err == nil {
		l, err := src.next(src.final)
		var note *string
		if errors.Is(err, io.EOF) {
			note = src.note.Swap(nil)
		}
		if note != nil { // followers drop a line that is older than the one before
			if l, err = (line{src.last.Add(time.Nanosecond), []byte(*note)}), nil; src.final {
				l.time = time.Now()
			}
			src.last = l.time
		}
		if src.err = err; err == nil && (since == nil || note != nil || !l.time.Before(since.AsTime())) {
			if src.log.Redact != nil {
				l.text = []byte(src.log.Redact(string(l.text)))
			}
			return &pb.LogLine{
				Instance: src.log.ID, Revision: src.log.Revision, AssignmentToken: src.log.Token,
				Time: timestamppb.New(l.time), Text: l.text, Task: int32(src.log.Task), Attempt: int32(src.log.Attempt),
			}, true
		}
	}
	return nil, false
}
