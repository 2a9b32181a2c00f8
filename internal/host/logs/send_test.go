package logs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// appendLines writes lines whose text is their time in seconds.
func appendLines(t *testing.T, path string, seconds ...int64) {
	t.Helper()
	for _, s := range seconds {
		appendText(t, path, fmt.Sprintln(time.Unix(s, 0).UTC().Format(shim.TimeLayout), s))
	}
}

func appendText(t *testing.T, path, text string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(t, err)
	_, err = f.WriteString(text)
	must(t, errors.Join(err, f.Close()))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newLog(t *testing.T, id string) InstanceLog {
	return InstanceLog{ID: id, File: &File{Path: filepath.Join(t.TempDir(), id)}}
}

type recordingStream struct {
	pb.HostControlService_SendLogClient
	texts []string
}

func (s *recordingStream) Send(m *pb.SendLogRequest) error {
	for _, l := range m.GetLines() {
		s.texts = append(s.texts, string(l.GetText()))
	}
	return nil
}

// startUpload returns a function that checks the next lines that are sent for req.
func startUpload(t *testing.T, req *pb.LogRequest) func(want string, logs ...InstanceLog) {
	stream := &recordingStream{}
	u := &upload{req: req, stream: stream, sources: map[string]*source{}}
	t.Cleanup(u.close)
	return func(want string, logs ...InstanceLog) {
		t.Helper()
		stream.texts = nil
		must(t, u.sendUnread(t.Context(), logs))
		if got := strings.Join(stream.texts, " "); got != want {
			t.Errorf("request {%v}: got %q, want %q", req, got, want)
		}
	}
}

func TestUpload_SelectsAndMergesLines(t *testing.T) {
	old, a, b := newLog(t, "old"), newLog(t, "a"), newLog(t, "b")
	appendLines(t, old.File.Path, 1)
	appendText(t, old.File.Path, "damaged")
	must(t, a.File.Inherit(old.File, "exit status 3", time.Unix(2, 0)))
	appendLines(t, a.File.Path+shim.RotatedExt, 3, 5)
	appendLines(t, a.File.Path, 8)
	appendLines(t, b.File.Path, 4, 6, 7)
	const previous = "1 damaged [fairlead] previous process exited: exit status 3"
	for want, req := range map[string]*pb.LogRequest{
		previous + " 3 4 5 6 7 8": {},
		previous:                  {Previous: true},
		"5 6 7 8":                 {TailLines: 2},
		"6 7 8":                   {Since: timestamppb.New(time.Unix(6, 0))},
		"":                        {TailLines: -1},
	} {
		startUpload(t, req)(want, a, b)
	}
	a.Crashed = true
	startUpload(t, &pb.LogRequest{Previous: true})("3 5 8", a, b)
}

func TestUpload_FollowsRotationAndRemoval(t *testing.T) {
	log := newLog(t, "a")
	path, expect := log.File.Path, startUpload(t, &pb.LogRequest{Follow: true})
	expect("", log)
	appendLines(t, path, 1)
	appendText(t, path, "half")
	expect("1", log)
	appendText(t, path, "way\n")
	for s := range int64(2) {
		must(t, os.Rename(path, path+shim.RotatedExt))
		appendLines(t, path, 2+s)
	}
	expect("halfway 2 3", log)
	expect("", log)
	appendText(t, path, "last")
	must(t, log.File.Remove())
	expect("last")
}
