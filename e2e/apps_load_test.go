//go:build slow && privileged

package e2e

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
)

// An echoFunc sends body to an application, without retries.
type echoFunc func(ctx context.Context, body []byte) (echoReply, error)

// echoReply holds the release that responded and the checksum of the body that it returned.
type echoReply struct{ release, checksum string }

func checksum(body []byte) string {
	sum := sha256.Sum256(body)
	return string(sum[:])
}

const echoWorkers = 8

// echoLoad sends random bodies of up to 1 MiB. Any error, altered body or unexpected release fails
// the test.
type echoLoad struct {
	t         *testing.T
	workers   sync.WaitGroup
	stopped   atomic.Bool
	succeeded [echoWorkers]atomic.Int64
	// The two releases differ only while a command is changing the release.
	serving, next atomic.Value
}

// startEchoLoad divides the workers among the named clients. Initially, release must serve them.
func startEchoLoad(t *testing.T, clients map[string]echoFunc, release string) *echoLoad {
	l := &echoLoad{t: t}
	l.serving.Store(release)
	l.next.Store(release)
	names := slices.Sorted(maps.Keys(clients))
	for i := range echoWorkers {
		name := names[i%len(names)]
		l.workers.Go(func() {
			for !l.stopped.Load() {
				if err := l.send(clients[name]); err != nil {
					t.Errorf("%s %s: %v", time.Now().Format(timeLayout), name, err)
					return
				}
				l.succeeded[i].Add(1)
				time.Sleep(25 * time.Millisecond) // leave CPU time for the system under test
			}
		})
	}
	return l
}

func (l *echoLoad) send(echo echoFunc) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	body := make([]byte, 1+rand.N(1<<rand.N(21)))
	cryptorand.Read(body)
	oldest := l.serving.Load()
	reply, err := echo(ctx, body)
	switch newest := l.next.Load(); {
	case err != nil:
		return fmt.Errorf("cannot echo %d bytes: %w", len(body), err)
	case reply.checksum != checksum(body):
		return fmt.Errorf("checksum of %d bytes = %x, want %x", len(body), reply.checksum, checksum(body))
	case reply.release != oldest && reply.release != newest:
		return fmt.Errorf("release = %q, want %q or %q", reply.release, oldest, newest)
	}
	return nil
}

// switchTo runs command under load. Once that returns, only release may serve new requests.
func (l *echoLoad) switchTo(release string, command func()) {
	l.t.Helper()
	l.waitMore()
	l.next.Store(release)
	command()
	l.serving.Store(release)
	l.waitMore()
}

// waitMore waits until every worker has completed several more requests.
func (l *echoLoad) waitMore() {
	l.t.Helper()
	for i := range echoWorkers {
		want := l.succeeded[i].Load() + 3
		eventually(l.t, "more requests succeed", func() bool { return l.t.Failed() || l.succeeded[i].Load() >= want })
	}
}

// stop ends the load once the requests in flight are complete.
func (l *echoLoad) stop() {
	l.stopped.Store(true)
	l.workers.Wait()
	var total int64
	for i := range echoWorkers {
		total += l.succeeded[i].Load()
	}
	l.t.Logf("%d requests succeeded", total)
}

func httpClients(t *testing.T, addr string, config *tls.Config) map[string]echoFunc {
	client := func(major int) echoFunc {
		transport := &http.Transport{TLSClientConfig: config.Clone(), ForceAttemptHTTP2: major == 2, MaxIdleConnsPerHost: echoWorkers}
		t.Cleanup(transport.CloseIdleConnections)
		return func(ctx context.Context, body []byte) (echoReply, error) {
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr+"/echo", bytes.NewReader(body))
			if err != nil {
				return echoReply{}, err
			}
			req.Host = config.ServerName
			req.GetBody = nil // prevents retries
			req.Header.Set("Api-Key", apiKey)
			resp, err := transport.RoundTrip(req)
			if err != nil {
				return echoReply{}, err
			}
			defer resp.Body.Close()
			echoed, err := io.ReadAll(resp.Body)
			if resp.StatusCode != http.StatusOK || resp.ProtoMajor != major {
				err = fmt.Errorf("%s %s: %.300q", resp.Proto, resp.Status, echoed)
			}
			return echoReply{resp.Header.Get("Release"), checksum(echoed)}, err
		}
	}
	return map[string]echoFunc{"HTTP/1.1": client(1), "HTTP/2": client(2)}
}

func grpcClients(t *testing.T, addr string, config *tls.Config) map[string]echoFunc {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithDisableRetry())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	c := grpcEcho{testpb.NewTestServiceClient(conn)}
	return map[string]echoFunc{
		"unary": c.unary, "server stream": c.serverStream, "client stream": c.clientStream, "bidirectional": c.bidirectional,
	}
}

// grpcEcho has an [echoFunc] for each method of testgrpc.
type grpcEcho struct{ client testpb.TestServiceClient }

const streamMessageBytes = 20_000

func trailerValue(trailer metadata.MD, key string) string { return strings.Join(trailer[key], ",") }

func (c grpcEcho) unary(ctx context.Context, body []byte) (echoReply, error) {
	var trailer metadata.MD
	resp, err := c.client.UnaryCall(ctx, &testpb.SimpleRequest{Payload: &testpb.Payload{Body: body}}, grpc.Trailer(&trailer))
	return echoReply{trailerValue(trailer, "release"), checksum(resp.GetPayload().GetBody())}, err
}

func (c grpcEcho) serverStream(ctx context.Context, body []byte) (echoReply, error) {
	stream, err := c.client.StreamingOutputCall(ctx, &testpb.StreamingOutputCallRequest{Payload: &testpb.Payload{Body: body}})
	if err != nil {
		return echoReply{}, err
	}
	return receiveRest(stream, nil)
}

func (c grpcEcho) clientStream(ctx context.Context, body []byte) (echoReply, error) {
	stream, err := c.client.StreamingInputCall(ctx)
	if err != nil {
		return echoReply{}, err
	}
	for part := range slices.Chunk(body, streamMessageBytes) {
		if stream.Send(&testpb.StreamingInputCallRequest{Payload: &testpb.Payload{Body: part}}) != nil {
			break // CloseAndRecv returns the status
		}
	}
	_, err = stream.CloseAndRecv()
	return echoReply{trailerValue(stream.Trailer(), "release"), trailerValue(stream.Trailer(), "sha256-bin")}, err
}

// bidirectional waits for each echo before it sends more, and so fails if the gateway buffers.
func (c grpcEcho) bidirectional(ctx context.Context, body []byte) (echoReply, error) {
	stream, err := c.client.FullDuplexCall(ctx)
	if err != nil {
		return echoReply{}, err
	}
	var echoed []byte
	for part := range slices.Chunk(body, streamMessageBytes) {
		sendErr := stream.Send(&testpb.StreamingOutputCallRequest{Payload: &testpb.Payload{Body: part}})
		resp, err := stream.Recv()
		if err := errors.Join(sendErr, err); err != nil {
			return echoReply{}, err
		}
		echoed = append(echoed, resp.Payload.GetBody()...)
	}
	if err := stream.CloseSend(); err != nil {
		return echoReply{}, err
	}
	return receiveRest(stream, echoed)
}

// receiveRest reads a stream to its end. echoed holds the payloads that were already received.
func receiveRest(stream testpb.TestService_StreamingOutputCallClient, echoed []byte) (echoReply, error) {
	for {
		resp, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return echoReply{trailerValue(stream.Trailer(), "release"), checksum(echoed)}, nil
		}
		if err != nil {
			return echoReply{}, err
		}
		echoed = append(echoed, resp.Payload.GetBody()...)
	}
}
