package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
)

// onlyMethods answers a path that is no method of the API with the methods that
// there are.
func onlyMethods(next http.Handler) http.Handler {
	known := methods()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if known[r.URL.Path] {
			next.ServeHTTP(w, r)
			return
		}
		var list []string
		for p := range known {
			if path.Dir(p) == path.Dir(r.URL.Path) {
				list = append(list, path.Base(p))
			}
		}
		hint := "methods of " + path.Dir(r.URL.Path) + " are " + strings.Join(slices.Sorted(slices.Values(list)), ", ")
		if len(list) == 0 {
			hint = "paths are " + strings.Join(slices.Sorted(maps.Keys(known)), ", ")
		}
		rpcauth.Refuse(w, r, errcode.New(errcode.NotFound, hint, "there is nothing at %q", r.URL.Path))
	})
}

// methods :: path of a method that Handler serves → true
func methods() map[string]bool {
	out := map[string]bool{}
	for _, f := range []protoreflect.FileDescriptor{fairleadv1.File_fairlead_v1_operator_proto, fairleadv1.File_fairlead_v1_discovery_proto, fairleadv1.File_fairlead_v1_registry_proto, fairleadv1.File_fairlead_v1_resolve_proto, fairleadv1.File_fairlead_v1_identity_proto} {
		for i := range f.Services().Len() {
			s := f.Services().Get(i)
			for j := range s.Methods().Len() {
				out[fmt.Sprintf("/%s/%s", s.FullName(), s.Methods().Get(j).Name())] = true
			}
		}
	}
	return out
}

// strictJSON is JSON in which a field that is not known is refused by its name:
// who writes by hand must not believe that a misspelt field was heeded.
type strictJSON struct{ name string }

func (c strictJSON) Name() string { return c.name }

func (c strictJSON) Marshal(message any) ([]byte, error) {
	m, ok := message.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("cannot encode %T", message)
	}
	return protojson.Marshal(m)
}

func (c strictJSON) Unmarshal(text []byte, message any) error {
	m, ok := message.(proto.Message)
	if !ok {
		return fmt.Errorf("cannot decode into %T", message)
	}
	if len(text) == 0 {
		return errors.New("there is no JSON object: send {} where nothing is to be said")
	}
	return protojson.Unmarshal(text, m)
}

// validatedStream validates every received message.
type validatedStream struct{ connect.StreamingHandlerConn }

func (s validatedStream) Receive(m any) error {
	if err := s.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	return validate.Request(m)
}

// faults validates requests and gives every error its code on the wire.
type faults struct{ log *slog.Logger }

func (f faults) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if err := validate.Request(req.Any()); err != nil {
			return nil, f.onWire(req.Spec().Procedure, err)
		}
		resp, err := next(ctx, req)
		if err != nil {
			return nil, f.onWire(req.Spec().Procedure, err)
		}
		return resp, nil
	}
}

func (f faults) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		if err := next(ctx, validatedStream{conn}); err != nil {
			return f.onWire(conn.Spec().Procedure, err)
		}
		return nil
	}
}

func (f faults) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (f faults) onWire(procedure string, err error) error {
	err = Coded(err)
	if errcode.CodeOf(err) == errcode.Internal {
		f.log.Error("request failed", "procedure", procedure, "error", err)
	}
	return errcode.ToConnect(err)
}

// Coded gives the errors of ports and rules a code of the closed set. What has
// one keeps it.
func Coded(err error) error {
	var own *errcode.Error
	var input *naming.InputError
	switch {
	case err == nil, errors.As(err, &own):
		return err
	case errors.As(err, &input):
		return errcode.Wrap(errcode.Invalid, input.Hint, err)
	case errors.Is(err, store.ErrNotFound), errors.Is(err, bucket.ErrNotFound):
		return errcode.Wrap(errcode.NotFound, "", err)
	case errors.Is(err, store.ErrFull), errors.Is(err, bucket.ErrFull):
		return errcode.Wrap(errcode.Exhausted, "make room on the disk of the data folder; what is served goes on meanwhile, and a service can still be deleted", err)
	case errors.Is(err, store.ErrGone): // before ErrUnknown, which it may come with: it will never be known
		return errcode.Wrap(errcode.Unavailable, "the data folder was removed under control; put it back or start control anew; what is served goes on", err)
	case errors.Is(err, store.ErrReadOnly), errors.Is(err, store.ErrClosed):
		return errcode.Wrap(errcode.Unavailable, "", err)
	case errors.Is(err, store.ErrUnknown):
		return errcode.Wrap(errcode.Unknown, "look at `fairlead get`, and run it again if it was not done", err)
	case store.AsConflict(err) != nil:
		return errcode.Wrap(errcode.Conflict, "run it again", err)
	}
	return err
}
