package errcode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const procedure = "/fairlead.v1.ServiceAPIService/Deploy"

// serve starts a Connect server that fails every call with err.
func serve(t *testing.T, err error) (*http.Client, string) {
	t.Helper()
	handler := connect.NewUnaryHandler(procedure, func(context.Context, *connect.Request[wrapperspb.StringValue]) (*connect.Response[wrapperspb.StringValue], error) {
		return nil, ToConnect(err)
	})
	s := httptest.NewUnstartedServer(handler)
	s.EnableHTTP2 = true
	s.StartTLS()
	t.Cleanup(s.Close)
	c := s.Client()
	t.Cleanup(c.CloseIdleConnections)
	return c, s.URL + procedure
}

func call(t *testing.T, c *http.Client, url string, opts ...connect.ClientOption) error {
	t.Helper()
	_, err := connect.NewClient[wrapperspb.StringValue, wrapperspb.StringValue](c, url, opts...).CallUnary(t.Context(), connect.NewRequest(wrapperspb.String("")))
	return FromConnect(err)
}

var protocols = map[string][]connect.ClientOption{
	"connect": nil, "connect JSON": {connect.WithProtoJSON()}, "gRPC": {connect.WithGRPC()}, "gRPC-Web": {connect.WithGRPCWeb()},
}

func checkReceived(t *testing.T, protocol string, err error, code Code) {
	t.Helper()
	if !errors.Is(err, code) || CodeOf(err) != code || HintOf(err) != "try “this”" || err.Error() != "cannot deploy \"x\": disk" {
		t.Errorf("%s, %s: arrived as %q, hint %q, code %q", protocol, code, err, HintOf(err), CodeOf(err))
	}
	for _, other := range Codes() {
		if other != code && errors.Is(err, other) {
			t.Errorf("%s: %s also matches %s", protocol, code, other)
		}
	}
}

func TestError_RoundTripsOverEveryProtocol(t *testing.T) {
	for _, code := range Codes() {
		sent := fmt.Errorf("cannot deploy %q: %w", "x", New(code, "try “this”", "disk"))
		c, url := serve(t, sent)
		for protocol, opts := range protocols {
			checkReceived(t, protocol, call(t, c, url, opts...), code)
		}
		checkReceived(t, "grpc-go", overGRPC(t, sent), code)
	}
}

// overGRPC sends err from a grpc-go server and returns the error that the client receives.
func overGRPC(t *testing.T, err error) error {
	t.Helper()
	ln, lerr := net.Listen("tcp", "127.0.0.1:0")
	if lerr != nil {
		t.Fatal(lerr)
	}
	srv := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { return ToGRPC(err) }))
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(srv, ln) }()
	conn, cerr := grpc.NewClient("passthrough:///"+ln.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if cerr != nil {
		t.Fatal(cerr)
	}
	got := FromGRPC(conn.Invoke(t.Context(), procedure, wrapperspb.String(""), new(wrapperspb.StringValue)))
	cerr = conn.Close()
	srv.Stop()
	if err := errors.Join(cerr, <-done); err != nil {
		t.Error(err)
	}
	return got
}

func TestCode_MapsToStandardStatus(t *testing.T) {
	for code, want := range map[Code]connect.Code{
		Invalid: connect.CodeInvalidArgument, NotFound: connect.CodeNotFound, Conflict: connect.CodeAborted, Exists: connect.CodeAlreadyExists,
		Unavailable: connect.CodeUnavailable, Unknown: connect.CodeUnknown, Forbidden: connect.CodePermissionDenied,
		Unauthenticated: connect.CodeUnauthenticated, Exhausted: connect.CodeResourceExhausted, Timeout: connect.CodeDeadlineExceeded,
		Superseded: connect.CodeFailedPrecondition, NeedsOperator: connect.CodeFailedPrecondition, Internal: connect.CodeInternal,
	} {
		err := New(code, "", "x")
		if got := ToConnect(err).Code(); got != want {
			t.Errorf("%s maps to Connect code %s", code, got)
		}
		if got := status.Code(ToGRPC(err)); got != codes.Code(want) {
			t.Errorf("%s maps to gRPC code %s", code, got)
		}
	}
}

func TestToConnect_ReadableByPlainHTTPClient(t *testing.T) {
	c, url := serve(t, New(NotFound, "", "no service hello"))
	res, err := c.Post(url, "application/json", strings.NewReader(`""`))
	if err != nil {
		t.Fatal(err)
	}
	body, err := io.ReadAll(res.Body)
	if cerr := res.Body.Close(); err != nil || cerr != nil {
		t.Fatal(err, cerr)
	}
	if res.StatusCode != http.StatusNotFound || !strings.Contains(string(body), `"code":"not_found","message":"no service hello"`) {
		t.Errorf("%s: %s", res.Status, body)
	}
}

func TestCodeOf_ClassifiesOtherErrors(t *testing.T) {
	for _, c := range []struct {
		err  error
		want Code
	}{
		{nil, ""},
		{errors.New("x"), Internal},
		{io.EOF, Internal},
		{NotFound, NotFound},
		{fmt.Errorf("x: %w", Exists), Exists},
		{fmt.Errorf("x: %w", context.DeadlineExceeded), Timeout},
		{context.Canceled, Timeout},
		{connect.NewError(connect.CodeUnavailable, io.EOF), Unavailable},
		{fmt.Errorf("x: %w", connect.NewError(connect.CodeUnimplemented, io.EOF)), Invalid},
		{status.Error(codes.PermissionDenied, "x"), Forbidden},
		{fmt.Errorf("x: %w", status.Error(codes.ResourceExhausted, "x")), Exhausted},
		{Wrap(Conflict, "", NotFound), Conflict}, // the outermost code wins
		{Wrap(Conflict, "", nil), ""},
	} {
		if got := CodeOf(c.err); got != c.want {
			t.Errorf("%v: %q, want %q", c.err, got, c.want)
		}
	}
	for _, code := range []connect.Code{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 99} {
		if got := codeFromWire(code); !got.Known() {
			t.Errorf("%s maps to unknown code %q", code, got)
		}
	}
}

func TestConversions_PreserveNil(t *testing.T) {
	if ToConnect(nil) != nil || FromConnect(nil) != nil || ToGRPC(nil) != nil || FromGRPC(nil) != nil || Wrap(Internal, "", nil) != nil || HintOf(nil) != "" {
		t.Error("nil became an error")
	}
}

func TestError_UnwrapsCause(t *testing.T) {
	err := New(Unavailable, "", "cannot read: %w", io.ErrUnexpectedEOF)
	if !errors.Is(err, io.ErrUnexpectedEOF) || !errors.Is(err, Unavailable) || errors.Is(err, Internal) {
		t.Error(err)
	}
	var e *Error
	if !errors.As(fmt.Errorf("x: %w", Wrap(Invalid, "h", io.EOF)), &e) || e.Code != Invalid || e.Hint != "h" || !errors.Is(e, io.EOF) {
		t.Errorf("%+v", e)
	}
}

func TestContextErrors_RoundTrip(t *testing.T) {
	for sent, want := range map[error]error{context.Canceled: context.Canceled, context.DeadlineExceeded: context.DeadlineExceeded} {
		c, url := serve(t, fmt.Errorf("waiting: %w", sent))
		if got := call(t, c, url); !errors.Is(got, want) || !errors.Is(got, Timeout) {
			t.Errorf("%v arrived as %v", sent, got)
		}
		if got := overGRPC(t, sent); !errors.Is(got, want) || !errors.Is(got, Timeout) {
			t.Errorf("%v arrived by gRPC as %v", sent, got)
		}
	}
}

func TestReadDetail_IgnoresUnknownDetails(t *testing.T) {
	e := &Error{Code: Conflict}
	e.readDetail((&Error{Code: "king"}).toErrorInfo())
	e.readDetail(wrapperspb.String("x"))
	foreign := (&Error{Code: NotFound}).toErrorInfo()
	foreign.Domain = "elsewhere"
	e.readDetail(foreign)
	if e.Code != Conflict {
		t.Errorf("%q", e.Code)
	}
}

func TestFromConnect_RefusedConnectionIsUnavailable(t *testing.T) {
	address := porttest.Refusing(t).Address()
	for protocol, opts := range protocols {
		if err := call(t, http.DefaultClient, "http://"+address+procedure, opts...); !errors.Is(err, Unavailable) {
			t.Errorf("%s: %v", protocol, err)
		}
	}
}
