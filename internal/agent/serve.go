package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/safetext"
)

type workloadContextKey struct{} // the value is the name of the program that called the agent

// workloadFromContext returns the name of the calling program, or "" for the agent itself.
func workloadFromContext(ctx context.Context) string {
	w, _ := ctx.Value(workloadContextKey{}).(string)
	return w
}

// socketPeer is the result of authenticating a Unix socket connection.
type socketPeer struct {
	workload string
	err      error
}

type socketPeerContextKey struct{}

// SocketContext is an http.Server ConnContext function that identifies the workload by the peer's
// user ID.
func (a *Agent) SocketContext(ctx context.Context, c net.Conn) context.Context {
	workload, err := a.peerWorkload(c)
	return context.WithValue(ctx, socketPeerContextKey{}, socketPeer{workload, err})
}

// peerWorkload names the program at the other end of Unix socket c, based on its user ID.
func (a *Agent) peerWorkload(c net.Conn) (string, error) {
	if wrapper, ok := c.(interface{ NetConn() net.Conn }); ok { // listeners may wrap the connection
		return a.peerWorkload(wrapper.NetConn())
	}
	u, ok := c.(*net.UnixConn)
	if !ok {
		return "", errcode.New(errcode.Internal, "", "connection of type %T is not a Unix socket", c)
	}
	uid, err := peerUID(u)
	if err != nil {
		return "", fmt.Errorf("cannot read the socket's peer credentials: %w", err)
	}
	return WorkloadOf(a.cfg.Workloads, uid)
}

// WorkloadOf names a user's programs, given [Config.Workloads].
func WorkloadOf(workloads map[uint32]string, uid uint32) (string, error) {
	if workloads == nil {
		return fmt.Sprintf("uid-%d", uid), nil
	}
	if w, found := workloads[uid]; found {
		return w, nil
	}
	return "", errcode.New(errcode.Unauthenticated, fmt.Sprintf("add --workload NAME=%d to the agent's flags", uid),
		"user %d is not mapped to a workload on this agent", uid)
}

// SocketHandler returns the API handler for a Unix socket. The server must use [Agent.SocketContext].
func (a *Agent) SocketHandler() http.Handler {
	return a.handler(func(r *http.Request) (string, error) {
		k, ok := r.Context().Value(socketPeerContextKey{}).(socketPeer)
		if !ok {
			return "", errcode.New(errcode.Internal, "", "the connection has no peer credentials")
		}
		return k.workload, k.err
	})
}

// TokenHandler returns the API handler for a loopback port, which requires a bearer token.
func (a *Agent) TokenHandler() http.Handler {
	return a.handler(func(r *http.Request) (string, error) {
		token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
		if !ok {
			return "", errcode.New(errcode.Unauthenticated, "send the workload's token as `Authorization: Bearer TOKEN`", "missing bearer token")
		}
		workload, found := findToken(a.cfg.Tokens, token)
		if !found {
			return "", errcode.New(errcode.Unauthenticated, "", "the token does not match any workload on this agent")
		}
		return workload, nil
	})
}

// handler serves the API over Connect and gRPC, and as plain JSON under /v1/.
func (a *Agent) handler(authenticate func(*http.Request) (string, error)) http.Handler {
	mux := http.NewServeMux()
	opts := []connect.HandlerOption{
		connect.WithInterceptors(connect.UnaryInterceptorFunc(a.errorInterceptor)),
		connect.WithReadMaxBytes(maxBodyBytes), connect.WithCompression("gzip", nil, nil), // a small request must stay small
	}
	mux.Handle(fairleadv1connect.NewAgentServiceHandler(a, opts...))
	mux.Handle(fairleadv1connect.NewResolveServiceHandler(a, opts...))
	mux.HandleFunc("GET /v1/resolve/{service}", a.serveJSON("Resolve", a.getResolve))
	mux.HandleFunc("GET /v1/prometheus/{service}", a.getPrometheusTargets)
	mux.HandleFunc("GET /v1/registrations", a.getRegistrations)
	mux.HandleFunc("GET /v1/status", a.serveJSON("GetAgent", a.getStatus))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		workload, err := authenticate(r)
		if err != nil {
			writeError(w, r, err)
			return
		}
		if a.active.Acquire(workload, a.cfg.MaxConcurrent) == nil { // no program may monopolize the agent
			err := errcode.New(errcode.Exhausted, "reduce concurrency, or briefly cache the result of /v1/resolve",
				"workload %s has reached the limit of %d concurrent requests", workload, a.cfg.MaxConcurrent)
			a.countRequest("any", err)
			writeError(w, r, err)
			return
		}
		defer a.active.Release(workload)
		mux.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), workloadContextKey{}, workload)))
	})
}

// writeError writes err in the request's protocol.
func writeError(w http.ResponseWriter, r *http.Request, err error) {
	if writer := connect.NewErrorWriter(); !strings.HasPrefix(r.URL.Path, "/v1/") && writer.IsSupported(r) {
		_ = writer.Write(w, r, errcode.ToConnect(err)) // the client may have disconnected
		return
	}
	writeJSONError(w, err)
}

// errorInterceptor converts errors to Connect codes and counts requests.
func (a *Agent) errorInterceptor(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		procedure := req.Spec().Procedure
		a.countRequest(procedure[strings.LastIndex(procedure, "/")+1:], err)
		if err != nil {
			return nil, errcode.ToConnect(err)
		}
		return resp, nil
	}
}

func (a *Agent) countRequest(method string, err error) {
	code := "ok"
	if err != nil {
		code = string(errcode.CodeOf(err))
	}
	a.requests.WithLabelValues(method, code).Inc()
}

// serveJSON returns the handler of a /v1/ request, which counts it and writes the result of call.
func (a *Agent) serveJSON(method string, call func(*http.Request) (proto.Message, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		m, err := call(r)
		var body []byte
		if a.countRequest(method, err); err == nil {
			body, err = protojson.MarshalOptions{EmitUnpopulated: true}.Marshal(m)
		}
		if err != nil {
			writeJSONError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(append(safetext.JSON(body), '\n')) // the client may have disconnected
	}
}

// writeJSONError writes err as a JSON object with code, error and hint fields.
func writeJSONError(w http.ResponseWriter, err error) {
	code := errcode.CodeOf(err)
	status, known := map[errcode.Code]int{
		errcode.Invalid: http.StatusBadRequest, errcode.Unauthenticated: http.StatusUnauthorized, errcode.Forbidden: http.StatusForbidden,
		errcode.NotFound: http.StatusNotFound, errcode.Exhausted: http.StatusTooManyRequests, errcode.Unavailable: http.StatusServiceUnavailable,
	}[code]
	if !known {
		status = http.StatusInternalServerError
	}
	body, _ := json.Marshal(map[string]string{"code": string(code), "error": err.Error(), "hint": errcode.HintOf(err)}) // strings always encode
	w.Header().Set("Content-Type", "application/json")
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n'))
}

const (
	maxBodyBytes         = 4 << 20
	defaultMaxConcurrent = 256
)
