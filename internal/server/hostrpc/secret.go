package hostrpc

import (
	"context"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Secrets provides the secrets that hosts fetch.
type Secrets interface {
	// Authorize returns an error unless host is assigned a revision that refers to the values.
	Authorize(ctx context.Context, host string, sel service.SecretSelector) error
	Read(ctx context.Context, sel service.SecretSelector) (service.SecretValues, error)
}

// FetchSecret returns values of a secret to a host that is preparing or running a revision that
// refers to them.
func (s *Server) FetchSecret(ctx context.Context, r *pb.FetchSecretRequest) (*pb.FetchSecretResponse, error) {
	sel := service.SecretSelector{Name: r.GetName(), Version: int(r.GetVersion()), Key: r.GetKey()}
	values, err := s.readSecret(ctx, sel)
	if s.cfg.OnSecretFetch != nil {
		s.cfg.OnSecretFetch(err)
	}
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	return &pb.FetchSecretResponse{Values: values}, nil
}

func (s *Server) readSecret(ctx context.Context, sel service.SecretSelector) (service.SecretValues, error) {
	host, err := s.cfg.PeerName(ctx)
	if err != nil {
		return nil, errcode.Wrap(errcode.Unauthenticated, "", err)
	}
	if s.cfg.Secrets == nil {
		return nil, errcode.New(errcode.NotFound, "", "no secret store is configured")
	}
	needsSecret := func(t service.Template) bool { return slices.Contains(t.SecretSelectors(), sel) }
	if !s.isPreparing(host, needsSecret) {
		if err := s.cfg.Secrets.Authorize(ctx, host, sel); err != nil {
			return nil, err
		}
	}
	return s.cfg.Secrets.Read(ctx, sel)
}
