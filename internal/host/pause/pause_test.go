package pause

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// startWriters runs a tree in which short-lived grandchildren keep appending to a file. It returns the file's size.
func startWriters(t *testing.T) (_ []Tree, size func() int64) {
	path := filepath.Join(t.TempDir(), "file")
	root := exec.Command("sh", "-c", `for i in 1 2 3; do sh -c 'while sh -c "echo x >>$0"; do sleep 0.01; done' "$0" & done; wait`, path)
	root.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := root.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = syscall.Kill(-root.Process.Pid, syscall.SIGKILL), root.Wait() })
	size = func() int64 {
		content, _ := os.ReadFile(path)
		return int64(len(content))
	}
	await(t, func() bool { return len(shim.Children(root.Process.Pid)) == 3 && size() > 0 })
	return []Tree{{Root: root.Process.Pid}}, size
}

func await(t *testing.T, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out")
		}
	}
}

func TestDuring_NothingWrites(t *testing.T) {
	t.Parallel()
	trees, size := startWriters(t)
	for range 5 {
		var before int64
		length, err := During(trees, time.Minute, func() error {
			before = size()
			time.Sleep(50 * time.Millisecond)
			if size() != before {
				return errors.New("the file has grown")
			}
			return nil
		})
		if err != nil || length < 50*time.Millisecond {
			t.Fatalf("During = %v, %v", length, err)
		}
		await(t, func() bool { return size() > before })
	}
}

func TestDuring_ResumesAtTheLimit(t *testing.T) {
	t.Parallel()
	trees, size := startWriters(t)
	_, err := During(trees, 200*time.Millisecond, func() error {
		before := size()
		await(t, func() bool { return size() > before })
		return nil
	})
	if !errors.Is(err, ErrExpired) {
		t.Errorf("During = %v, want ErrExpired", err)
	}
}

// A host that is killed only closes the child's pipes.
func TestChild_ResumesWhenTheHostIsGone(t *testing.T) {
	t.Parallel()
	trees, size := startWriters(t)
	text, _ := json.Marshal(request{trees, time.Hour})
	in, host := io.Pipe()
	child := &exec.Cmd{Path: shim.ThisProgram, Args: []string{childName}, Stdin: io.MultiReader(bytes.NewReader(text), in)}
	out, err := child.StdoutPipe()
	if err := errors.Join(err, child.Start(), json.NewDecoder(out).Decode(new(report))); err != nil {
		t.Fatal(err)
	}
	before := size()
	if err := errors.Join(out.Close(), host.Close(), child.Wait()); err != nil {
		t.Fatal(err)
	}
	await(t, func() bool { return size() > before })
}
