package history

import (
	"bytes"
	"context"
	"io"

	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
)

// mostCalls of the bucket run at once. Each that hangs keeps a thread of the
// system, of which a process has a bounded number.
const mostCalls = 16

// bounded is a bucket whose calls end with their context, also where a mount
// hangs within a system call, which nothing can end. What is left of such a call
// ends by itself, or with the process; it reads on from what it was given.
type bounded struct {
	bucket.Bucket
	calls chan struct{} // one for each that runs, given up or not
}

// BoundedBucket wraps a bucket so that its calls return when their context ends.
func BoundedBucket(b bucket.Bucket) bucket.Bucket {
	return bounded{b, make(chan struct{}, mostCalls)}
}

// until is what f gives, or why ctx ended before it did.
func until[T any](ctx context.Context, b bounded, f func() (T, error)) (T, error) {
	var none T
	select { // a place, or the end of who waits for it
	case b.calls <- struct{}{}:
	case <-ctx.Done():
		return none, ctx.Err()
	}
	type answer struct {
		x   T
		err error
	}
	given := make(chan answer, 1)
	go func() {
		defer func() { <-b.calls }()
		x, err := f()
		given <- answer{x, err}
	}()
	select { // the answer, or the end of who waits for it
	case a := <-given:
		return a.x, a.err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

func (b bounded) Put(ctx context.Context, name string, r io.Reader, ifAbsent bool) (bucket.Info, error) {
	return until(ctx, b, func() (bucket.Info, error) { return b.Bucket.Put(ctx, name, r, ifAbsent) })
}

// Open reads the blob whole: a segment, or a part of the history.
func (b bounded) Open(ctx context.Context, name string) (io.ReadCloser, bucket.Info, error) {
	type blob struct {
		body []byte
		info bucket.Info
	}
	x, err := until(ctx, b, func() (x blob, err error) {
		r, info, err := b.Bucket.Open(ctx, name)
		if err != nil {
			return x, err
		}
		defer r.Close()
		body, err := io.ReadAll(io.LimitReader(r, maxArchived))
		return blob{body, info}, err
	})
	return io.NopCloser(bytes.NewReader(x.body)), x.info, err
}

func (b bounded) Stat(ctx context.Context, name string) (bucket.Info, error) {
	return until(ctx, b, func() (bucket.Info, error) { return b.Bucket.Stat(ctx, name) })
}

func (b bounded) List(ctx context.Context, prefix string) ([]bucket.Info, error) {
	return until(ctx, b, func() ([]bucket.Info, error) { return b.Bucket.List(ctx, prefix) })
}

func (b bounded) Delete(ctx context.Context, name string) error {
	_, err := until(ctx, b, func() (struct{}, error) { return struct{}{}, b.Bucket.Delete(ctx, name) })
	return err
}
