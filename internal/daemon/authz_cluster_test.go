package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// authzCluster runs real servers and can issue a client certificate for any identity.
type authzCluster struct {
	t        *testing.T
	data     string // data directory of the control plane
	edgeData string // data directory of the gateway and the relay
	ca       *identity.CA
	address  map[string]string // by listener: control, ops, relay, gateway

	control, gateway, relay *role
}

func newAuthzCluster(t *testing.T) *authzCluster {
	c := &authzCluster{t: t, data: tempDataDir(t), edgeData: tempDataDir(t), address: map[string]string{}}
	c.startControl()
	dir := filepath.Join(t.TempDir(), "ca") // the control plane locks the original
	c.copyDir(dir, filepath.Join(c.data, dirCA))
	var err error
	c.ca, err = identity.OpenCA(dir, identity.CAOptions{})
	c.check(err)
	t.Cleanup(func() { _ = c.ca.Close() })
	return c
}

func (c *authzCluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// copyDir replaces dst with a private copy of src.
func (c *authzCluster) copyDir(dst, src string) {
	c.check(os.RemoveAll(dst))
	c.check(os.CopyFS(dst, os.DirFS(src)))
	c.check(filepath.WalkDir(dst, func(path string, _ os.DirEntry, err error) error {
		return errors.Join(err, os.Chmod(path, 0o700))
	}))
}

func (c *authzCluster) startControl() {
	c.control = run(c.t, controlRunnerAt(cmp.Or(c.address["control"], anyPort)), c.data)
	found := c.control.waitFor(`control is up: API ([0-9.:]+) .* ops http://([0-9.:]+)`)
	c.address["control"], c.address["ops"] = found[1], found[2]
}

// startEdge starts or restarts the gateway and the relay.
func (c *authzCluster) startEdge() {
	first := c.gateway == nil
	joining := func(role string) options.Join {
		j := options.Join{Name: "edge", Control: []string{c.address["control"]}}
		if first {
			j.Token = createToken(c.t, c.data, role)
		}
		return j
	}
	c.gateway = run(c.t, gatewayRunner(joining("gateway")), c.edgeData)
	c.relay = run(c.t, relayRunner(joining("relay"), anyPort), c.edgeData)
	c.address["gateway"] = c.gateway.waitFor(`gateway is up: .* hosts ([0-9.:]+)`)[1]
	c.address["relay"] = c.relay.waitFor(`relay is up: .* subscribers ([0-9.:]+)`)[1]
}

func (c *authzCluster) cli(args ...string) string {
	c.t.Helper()
	code, out, errs := fairlead(c.t, c.data, args...)
	if code != 0 {
		c.t.Fatalf("%v: exit %d: %s", args, code, errs)
	}
	return strings.TrimSpace(out)
}

func (c *authzCluster) await(desc string, condition func() bool) {
	c.t.Helper()
	for start := time.Now(); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			c.t.Fatalf("timed out waiting until %s", desc)
		}
	}
}

// authzClient calls RPCs as one identity. Requests are JSON, in which $NAME is the client's name.
type authzClient struct {
	*authzCluster
	name  string
	tls   *tls.Config
	conns map[string]*grpc.ClientConn // by address
	token string                      // a user's bearer token, if any
}

// client returns a client for ROLE/NAME or service/NAME@HOST. The role "anonymous" has no
// certificate.
func (c *authzCluster) client(subject string) *authzClient {
	subject, host, _ := strings.Cut(subject, "@")
	role, name, _ := strings.Cut(subject, "/")
	config := &tls.Config{InsecureSkipVerify: true}
	if role != "anonymous" {
		keys, err := identity.OpenKeystore(c.t.TempDir())
		c.check(err)
		id := identity.ID{TrustDomain: c.ca.TrustDomain(), Role: identity.Role(role), Name: name}
		c.check(c.ca.Issue(keys, id, identity.ForHost(host)))
		config = keys.ClientTLS(identity.Control, identity.Relay, identity.Gateway)
	}
	return &authzClient{authzCluster: c, name: name, tls: config, conns: map[string]*grpc.ClientConn{}}
}

// allRPCs returns every method of the API by its short name.
var allRPCs = sync.OnceValue(func() map[string]protoreflect.MethodDescriptor {
	all := map[string]protoreflect.MethodDescriptor{}
	protoregistry.GlobalFiles.RangeFilesByPackage("fairlead.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			methods := f.Services().Get(i).Methods()
			for j := range methods.Len() {
				name := string(methods.Get(j).Name())
				if all[name] != nil {
					panic("two services have a method named " + name)
				}
				all[name] = methods.Get(j)
			}
		}
		return true
	})
	return all
})

func rpcPath(method string) string {
	return fmt.Sprintf("/%s/%s", allRPCs()[method].Parent().FullName(), method)
}

// authzStream is an RPC in progress.
type authzStream struct {
	grpc.ClientStream
	cancel   context.CancelFunc
	response proto.Message // most recently received
	err      error
}

// next receives one response.
func (s *authzStream) next() codes.Code {
	if s.err == nil {
		s.err = s.RecvMsg(s.response)
	}
	if errors.Is(s.err, io.EOF) {
		return codes.OK
	}
	return status.Code(s.err)
}

// wait receives until the RPC ends.
func (s *authzStream) wait() codes.Code {
	for s.err == nil {
		s.next()
	}
	return s.next()
}

// open sends the requests. Only a bidirectional stream remains open for sending.
func (c *authzClient) open(listener, method string, requests ...string) *authzStream {
	c.t.Helper()
	address, desc := c.address[listener], allRPCs()[method]
	if c.conns[address] == nil {
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(c.tls)))
		c.check(err)
		c.t.Cleanup(func() { _ = conn.Close() })
		c.conns[address] = conn
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	if c.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.token)
	}
	s := &authzStream{cancel: cancel, response: dynamicpb.NewMessage(desc.Output())}
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	if s.ClientStream, s.err = c.conns[address].NewStream(ctx, both, rpcPath(method)); s.err != nil {
		return s
	}
	for _, request := range requests {
		m := dynamicpb.NewMessage(desc.Input())
		c.check(protojson.Unmarshal([]byte(strings.ReplaceAll(request, "$NAME", c.name)), m))
		_ = s.SendMsg(m) // RecvMsg reports any failure
	}
	if !desc.IsStreamingClient() || !desc.IsStreamingServer() {
		c.check(s.CloseSend())
	}
	return s
}

// call returns the status of the first response. If that leaves a stream unfinished, later calls use
// a new connection, because a server may close the connection of a stream that it has served.
func (c *authzClient) call(listener, method, request string) codes.Code {
	c.t.Helper()
	s := c.open(listener, method, request)
	defer s.cancel()
	code := s.next()
	if s.err == nil && allRPCs()[method].IsStreamingServer() {
		delete(c.conns, c.address[listener]) // not closed, because it may carry streams from open
	}
	return code
}

// join redeems a token with a new key.
func (c *authzCluster) join(token, name string) error {
	keys, err := identity.OpenKeystore(c.t.TempDir())
	c.check(err)
	joining := identity.JoinConfig{Address: c.address["control"], Token: token, Name: name}
	return identity.Join(c.t.Context(), keys, joining)
}

const (
	ownHello          = `{"hello": {"name": "$NAME"}}`
	ownCreditHello    = `{"hello": {"host": "$NAME"}}`
	ownSubscribeHello = `{"hello": {"name": "$NAME", "cacheEmpty": true, "relaysFailed": true}}`
)
