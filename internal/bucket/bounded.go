package bucket

import (
	"bytes"
	"context"
	"io"
)

// maxBucketCalls limits concurrent calls, because each hung call occupies an OS thread.
const maxBucketCalls = 16

// maxBlobBytes is the most that Open reads of a blob.
const maxBlobBytes = 256 << 20

// boundedBucket makes calls return when their context is done, even if a mount hangs in a system
// call. An abandoned call continues in the background and may still read from its arguments.
type boundedBucket struct {
	Bucket
	calls chan struct{} // semaphore; includes abandoned calls
}

// Bounded wraps a bucket so that its calls return when their context ends.
func Bounded(b Bucket) Bucket {
	return boundedBucket{b, make(chan struct{}, maxBucketCalls)}
}

// callWithContext runs f under b's limit on concurrent calls. It returns early if ctx is done.
func callWithContext[T any](ctx context.Context, b boundedBucket, f func() (T, error)) (T, error) {
	var zero T
	select {
	case b.calls <- struct{}{}:
	case <-ctx.Done():
		return zero, ctx.Err()
	}
	type result struct {
		x   T
		err error
	}
	done := make(chan result, 1)
	go func() {
		defer func() { <-b.calls }()
		x, err := f()
		done <- result{x, err}
	}()
	select {
	case a := <-done:
		return a.x, a.err
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}

func (b boundedBucket) Put(ctx context.Context, name string, r io.Reader, ifAbsent bool) (Info, error) {
	return callWithContext(ctx, b, func() (Info, error) { return b.Bucket.Put(ctx, name, r, ifAbsent) })
}

// Open reads the whole blob into memory, so that later reads cannot hang.
func (b boundedBucket) Open(ctx context.Context, name string) (io.ReadCloser, Info, error) {
	type blob struct {
		body []byte
		info Info
	}
	x, err := callWithContext(ctx, b, func() (x blob, err error) {
		r, info, err := b.Bucket.Open(ctx, name)
		if err != nil {
			return x, err
		}
		defer r.Close()
		body, err := io.ReadAll(io.LimitReader(r, maxBlobBytes))
		return blob{body, info}, err
	})
	return io.NopCloser(bytes.NewReader(x.body)), x.info, err
}

func (b boundedBucket) Stat(ctx context.Context, name string) (Info, error) {
	return callWithContext(ctx, b, func() (Info, error) { return b.Bucket.Stat(ctx, name) })
}

func (b boundedBucket) List(ctx context.Context, prefix, after string) ([]Info, error) {
	return callWithContext(ctx, b, func() ([]Info, error) { return b.Bucket.List(ctx, prefix, after) })
}

func (b boundedBucket) Delete(ctx context.Context, name string) error {
	_, err := callWithContext(ctx, b, func() (struct{}, error) { return struct{}{}, b.Bucket.Delete(ctx, name) })
	return err
}
