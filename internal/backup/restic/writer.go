package restic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"sync"
)

// Writer stores one stream. The caller must call Commit or Abort. A writer that is aborted or killed may leave a
// snapshot with part of the stream, so only a record that is written later can show that it is complete.
type Writer struct {
	in      io.WriteCloser
	written int64
	report  bytes.Buffer
	cancel  context.CancelFunc
	wait    func() error
}

// Stored describes a stream in the repository.
type Stored struct {
	Snapshot string `json:"snapshot_id"`
	Size     int64  `json:"total_bytes_processed"`
	// Added is how much of it the repository lacked, before compression.
	Added int64 `json:"data_added"`
}

// Create begins a snapshot that has one file with this name.
func (r *Repository) Create(ctx context.Context, name string, tags ...string) (*Writer, error) {
	args := []string{"backup", "--json", "--host", "fairlead", "--stdin", "--stdin-filename", "/" + name}
	for _, tag := range tags {
		args = append(args, "--tag", tag)
	}
	ctx, cancel := context.WithCancel(ctx)
	cmd, messages := r.command(ctx, args...)
	w := &Writer{cancel: cancel}
	cmd.Stdout = &w.report
	var err error
	if w.in, err = cmd.StdinPipe(); err == nil {
		err = cmd.Start()
	}
	if err != nil {
		cancel()
		return nil, fmt.Errorf("cannot run restic: %w", err)
	}
	w.wait = sync.OnceValue(func() error { return r.explain(ctx, "write to", cmd.Wait(), messages) })
	return w, nil
}

func (w *Writer) Write(p []byte) (int, error) {
	n, err := w.in.Write(p)
	w.written += int64(n)
	if err != nil { // restic has exited
		return n, cmp.Or(w.wait(), err)
	}
	return n, nil
}

// Commit ends the stream, and waits until it is stored.
func (w *Writer) Commit() (s Stored, _ error) {
	defer w.cancel()
	w.in.Close()
	if err := w.wait(); err != nil {
		return s, err
	}
	for line := range bytes.Lines(w.report.Bytes()) {
		_ = json.Unmarshal(line, &s) // only the summary has these fields
	}
	if s.Snapshot == "" || s.Size != w.written {
		return s, fmt.Errorf("restic reports %d of %d bytes in snapshot %q", s.Size, w.written, s.Snapshot)
	}
	return s, nil
}

// Abort stops restic. It does nothing after Commit.
func (w *Writer) Abort() {
	w.cancel()
	_ = w.wait() // the caller has the cause
}
