package cli

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// blob is one artifact of a source directory or an image.
type blob struct {
	digest  string
	size    int64
	content io.ReaderAt // nil if the server was found to have it
}

const (
	parallelUploads = 4
	// renewInterval is below the time for which a server with full storage keeps an unused artifact.
	renewInterval = 30 * time.Second
	// The server may have to read all the artifacts in a query.
	maxQueryBytes, maxQueryDigests = 256 << 20, 200
)

// uploader sends the programs of one command. Until it is closed, it keeps the server from deleting them,
// however long the remaining builds and uploads take.
type uploader struct {
	*invocation
	cl     *client
	close  context.CancelFunc
	images map[string]string // the digest of each image that was uploaded, by its source

	mu   sync.Mutex
	held map[string]blob // by digest
}

func (inv *invocation) newUploader(cl *client) *uploader {
	ctx, cancel := context.WithCancel(inv.ctx)
	u := &uploader{invocation: inv, cl: cl, close: cancel, images: map[string]string{}, held: map[string]blob{}}
	go func() {
		for retry.Sleep(ctx, renewInterval) {
			u.mu.Lock()
			held := slices.Collect(maps.Values(u.held))
			u.mu.Unlock()
			_, _ = u.missing(ctx, held) // the deploy is refused if one is deleted
		}
	}()
	return u
}

func (u *uploader) hold(b blob) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.held[b.digest] = blob{digest: b.digest, size: b.size}
}

// missing returns the blobs that the server lacks, and holds all.
func (u *uploader) missing(ctx context.Context, blobs []blob) (missing []blob, _ error) {
	for len(blobs) > 0 {
		req, size := &fairleadv1.HasArtifactRequest{}, int64(0)
		for _, b := range blobs[:min(len(blobs), maxQueryDigests)] {
			if size += b.size; size > maxQueryBytes && len(req.Others) > 0 {
				break
			}
			req.Others = append(req.Others, b.digest)
		}
		resp, err := u.cl.HasArtifact(ctx, req)
		if err != nil {
			return nil, apiError(err)
		}
		for _, b := range blobs[:len(req.Others)] {
			if u.hold(b); slices.Contains(resp.GetMissing(), b.digest) {
				missing = append(missing, b)
			}
		}
		blobs = blobs[len(req.Others):]
	}
	return missing, nil
}

// send uploads those of the blobs that the server lacks, and reports the progress. subject names them as a whole.
// It returns whether any was missing.
func (u *uploader) send(subject string, blobs []blob) (bool, error) {
	seen := map[string]bool{}
	blobs = slices.DeleteFunc(slices.Clone(blobs), func(b blob) bool {
		defer func() { seen[b.digest] = true }()
		return seen[b.digest]
	})
	missing, err := u.missing(u.ctx, blobs)
	if err != nil {
		return false, err
	}
	p := &uploadProgress{w: u.env.Stderr, subject: subject, total: totalSize(missing), printed: time.Now()}
	group, ctx := errgroup.WithContext(u.ctx)
	group.SetLimit(parallelUploads)
	for _, b := range missing {
		group.Go(func() error { return u.sendBlob(ctx, b, p) })
	}
	err = group.Wait()
	if p.clear(); err != nil {
		return true, err
	}
	if all := formatBytes(totalSize(blobs)); len(missing) == 0 {
		fmt.Fprintf(p.w, "Uploaded nothing: the control plane already has %s (%s)\n", subject, all)
	} else {
		fmt.Fprintf(p.w, "Uploaded %s for %s (%s in all)\n", formatBytes(p.total), subject, all)
	}
	return len(missing) > 0, nil
}

func totalSize(blobs []blob) (size int64) {
	for _, b := range blobs {
		size += b.size
	}
	return size
}

func (u *uploader) sendBlob(ctx context.Context, b blob, p *uploadProgress) error {
	if b.content == nil {
		return errcode.New(errcode.Conflict, "run the command again", "artifact %s was deleted during the upload; nothing was deployed", b.digest)
	}
	return sendArtifact(ctx, u.cl, &fairleadv1.ArtifactHeader{Digest: b.digest, Size: b.size}, func(send func([]byte) error) error {
		buf := make([]byte, min(uploadChunkBytes, b.size))
		for sent := int64(0); sent < b.size; {
			chunk := buf[:min(uploadChunkBytes, b.size-sent)]
			if n, err := b.content.ReadAt(chunk, sent); n < len(chunk) {
				return fmt.Errorf("cannot read a temporary file: %s", err.Error()) // io.EOF would mean that the server failed
			}
			if err := send(chunk); err != nil {
				return err
			}
			sent += int64(len(chunk))
			p.add(len(chunk))
		}
		return nil
	})
}

// uploadProgress rewrites one line on a terminal, and otherwise prints one now and then.
type uploadProgress struct {
	w       io.Writer
	subject string
	total   int64

	mu      sync.Mutex
	sent    int64
	printed time.Time
}

func (p *uploadProgress) add(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	interval, end := 5*time.Second, "\n"
	if isTerminal(p.w) {
		interval, end = 100*time.Millisecond, ""
	}
	if p.sent += int64(n); time.Since(p.printed) >= interval {
		p.printed = time.Now()
		p.clear()
		fmt.Fprintf(p.w, "Uploading %s: %d%% of %s%s", p.subject, 100*p.sent/p.total, formatBytes(p.total), end)
	}
}

// Write counts data as sent, and clears the line after the last of it.
func (p *uploadProgress) Write(data []byte) (int, error) {
	p.add(len(data))
	if p.sent == p.total {
		p.clear()
	}
	return len(data), nil
}

func (p *uploadProgress) clear() {
	if isTerminal(p.w) {
		writeControl(p.w, "\r\x1b[K")
	}
}
