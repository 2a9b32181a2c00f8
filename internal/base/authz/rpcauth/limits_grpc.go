package rpcauth

import (
	"context"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
)

const (
	// maxWorkloadElements limits the elements in one stream message from a service, caller or agent.
	maxWorkloadElements = 100_000
	// freeBytes is the size up to which a stream's message is not counted. Nearly all are smaller.
	freeBytes = 4 << 10
)

// ServerOptions returns the options with which a gRPC server authorizes each call before it reads the
// request, and limits what it decodes. They must precede other interceptors. codec may be nil.
func (g Guard) ServerOptions(codec encoding.CodecV2) []grpc.ServerOption {
	if codec == nil {
		codec = encoding.GetCodecV2(grpcproto.Name)
	}
	limiter, limiting := new(Limiter), &limitingCodec{CodecV2: codec}
	return []grpc.ServerOption{
		grpc.InTapHandle(g.admit), grpc.ForceServerCodecV2(limiting), RefuseCompression(),
		grpc.ChainUnaryInterceptor(limiting.received, g.Unary), grpc.ChainStreamInterceptor(g.Stream, limiter.stream),
	}
}

// RefuseCompression returns an option with which a gRPC server rejects gzip, which another library
// registers for the whole process.
func RefuseCompression() grpc.ServerOption {
	//lint:ignore SA1019 No other option overrides a registered compressor for one server.
	return grpc.RPCDecompressor(noGzip{})
}

type noGzip struct{}

func (noGzip) Do(io.Reader) ([]byte, error) { return nil, errCompressed() }
func (noGzip) Type() string                 { return "gzip" }

type readTimerKey struct{}

// admit runs when a call's headers arrive, whereas gRPC decodes a unary request before it calls any
// interceptor. It must not block.
func (g Guard) admit(ctx context.Context, info *tap.Info) (context.Context, error) {
	if !hasRule(info.FullMethodName) { // gRPC answers Unimplemented
		return ctx, nil
	}
	if _, err := g.authorizeGRPC(ctx, info.FullMethodName); err != nil {
		return ctx, errcode.ToGRPC(err)
	}
	if !unaryMethods().procedures[info.FullMethodName] {
		return ctx, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(ReadTimeout, cancel)
	context.AfterFunc(ctx, func() { timer.Stop() })
	return context.WithValue(ctx, readTimerKey{}, timer), nil
}

// received is an interceptor that ends the reading of a unary request, and reports any refusal.
func (c *limitingCodec) received(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if timer, ok := ctx.Value(readTimerKey{}).(*time.Timer); ok {
		timer.Stop()
	}
	if err, refused := c.refused.LoadAndDelete(req); refused {
		return nil, errcode.ToGRPC(err.(error))
	}
	return next(ctx, req)
}

// methodIndex lists the API's unary procedures.
type methodIndex struct {
	procedures map[string]bool
	byRequest  map[protoreflect.FullName]string
}

var unaryMethods = sync.OnceValue(func() methodIndex {
	index := methodIndex{map[string]bool{}, map[protoreflect.FullName]string{}}
	protoregistry.GlobalFiles.RangeFilesByPackage("fairlead.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			service := f.Services().Get(i)
			for j := range service.Methods().Len() {
				if m := service.Methods().Get(j); !m.IsStreamingClient() && !m.IsStreamingServer() {
					procedure := "/" + string(service.FullName()) + "/" + string(m.Name())
					index.procedures[procedure], index.byRequest[m.Input().FullName()] = true, procedure
				}
			}
		}
		return true
	})
	return index
})

// limitingCodec checks a message's size before it decodes it. gRPC tells a codec nothing about the
// call, so a unary call is recognized by its request type, and a stream passes itself as the message.
// Refusals are passed to interceptors, because gRPC reports a codec's errors as Internal.
type limitingCodec struct {
	encoding.CodecV2
	refused sync.Map // the error of each unary request that was not decoded
}

func (c *limitingCodec) Unmarshal(data mem.BufferSlice, v any) error {
	switch m := v.(type) {
	case *limitedStream:
		if m.refused = m.admit(data); m.refused != nil {
			return nil
		}
		v = m.message
	case proto.Message:
		descriptor := m.ProtoReflect().Descriptor()
		procedure, unary := unaryMethods().byRequest[descriptor.FullName()]
		var err error
		if data.Len() > MaxRequestBytes(procedure) {
			err = errTooLarge(procedure)
		} else {
			err = checkElements(data, descriptor, MaxElements)
		}
		if err != nil && unary {
			c.refused.Store(v, err)
			return nil
		} else if err != nil {
			return err
		}
	}
	return c.CodecV2.Unmarshal(data, v)
}

func checkElements(data mem.BufferSlice, message protoreflect.MessageDescriptor, limit int) error {
	if data.Len() <= 2*limit { // too short to exceed it
		return nil
	}
	buffer := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buffer.Free()
	return validate.WireElements(buffer.ReadOnlyData(), message, limit)
}

// stream is an interceptor that charges each message to the caller's budget until the next is read.
func (l *Limiter) stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	s := &limitedStream{ServerStream: ss, limiter: l}
	defer s.hold(nil, true)
	return next(srv, s)
}

type limitedStream struct {
	grpc.ServerStream
	limiter *Limiter
	message any   // being received
	refused error // why message was not decoded

	mu      sync.Mutex // a receiving goroutine can outlive the handler
	release func()     // returns the last message's bytes; may be nil
	ended   bool
}

func (s *limitedStream) RecvMsg(m any) error {
	s.hold(nil, false)
	s.message = m
	if err := s.ServerStream.RecvMsg(s); err != nil || s.refused == nil {
		return err
	}
	return errcode.ToGRPC(s.refused)
}

// hold returns the bytes of the previous message, and keeps release for the next call.
func (s *limitedStream) hold(release func(), end bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.release != nil {
		s.release()
	}
	if s.release, s.ended = release, s.ended || end; s.ended && release != nil {
		release()
		s.release = nil
	}
}

// admit waits until the caller's budget has room for decoding data.
func (s *limitedStream) admit(data mem.BufferSlice) error {
	if data.Len() <= freeBytes {
		return nil
	}
	p, size := identity.PeerFromContext(s.Context()), int64(data.Len())
	// The reports of hosts, gateways, relays and probers grow with the region.
	workload := p.ID.Role == identity.Service || p.ID.Role == identity.Caller || p.ID.Role == identity.Agent
	if m, ok := s.message.(proto.Message); ok && workload {
		if err := checkElements(data, m.ProtoReflect().Descriptor(), maxWorkloadElements); err != nil {
			return err
		}
	}
	if workload {
		size = decodedSize(data.Len(), maxWorkloadElements)
	}
	ctx, cancel := context.WithTimeout(s.Context(), ReadTimeout)
	defer cancel()
	budget, done := s.limiter.open(p)
	defer budget.waiting.Add(-int64(data.Len()))
	if budget.waiting.Add(int64(data.Len())) > principalBytes || budget.Acquire(ctx, size) != nil {
		done()
		return errTooManyBytes()
	}
	s.hold(func() { budget.Release(size); done() }, false)
	return nil
}
