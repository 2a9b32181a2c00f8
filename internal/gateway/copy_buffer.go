package gateway

import "sync"

// The sizes of copy buffers, in bytes. A stream that is mostly idle holds a small one.
const (
	smallCopyBuffer = 32 << 10
	largeCopyBuffer = 128 << 10
)

// copyBuffer is space for one part of a body.
type copyBuffer struct {
	space []byte
	pool  *sync.Pool
}

var smallCopyBuffers, largeCopyBuffers sync.Pool

// takeCopyBuffer returns a buffer that suits a body of the given length, which is negative if it is unknown.
func takeCopyBuffer(length int64) *copyBuffer {
	pool, size := &smallCopyBuffers, smallCopyBuffer
	if length > smallCopyBuffer {
		pool, size = &largeCopyBuffers, largeCopyBuffer
	}
	if b, ok := pool.Get().(*copyBuffer); ok {
		return b
	}
	return &copyBuffer{make([]byte, size), pool}
}

func (b *copyBuffer) release() { b.pool.Put(b) }
