package api

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/auditlog"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// auditAPI implements AuditAPIService.
type auditAPI struct {
	log   *auditlog.Log
	state *state.Reader
}

// ListAuditRecords returns one page of the records that the caller may read.
func (a *auditAPI) ListAuditRecords(ctx context.Context, req *fairleadv1.ListAuditRecordsRequest) (*fairleadv1.ListAuditRecordsResponse, error) {
	grants := identity.PeerFromContext(ctx).Grants()
	page, err := a.log.List(ctx, auditlog.Query{
		Service: req.GetService(), Actor: req.GetActor(), Since: timeOrZero(req.GetSince()), Limit: int(req.GetLimit()), PageToken: req.GetPageToken(),
		Until: timeOrZero(req.GetUntil()), Search: req.GetSearch(),
		Visible: func(service, owner string) bool {
			service, _, _ = strings.Cut(service, "/") // a job's queues are named JOB/NAME
			return grants.Allow(rbac.ReadAudit, rbac.Object{Name: service, Owner: owner})
		},
	})
	out := &fairleadv1.ListAuditRecordsResponse{NextPageToken: page.NextToken}
	if len(page.Problems) > 0 {
		out.Problem = wire.ConditionProto(page.Problems[0])
	}
	changes := auditedChanges{state: a.state, logs: map[string]service.ChangeLog{}}
	for _, r := range page.Records {
		out.Records = append(out.Records, &fairleadv1.AuditRecord{
			Id: r.ID, Time: timestamppb.New(r.Time), Actor: r.Actor, Credential: r.Credential, Address: r.Address,
			Action: r.Action, Service: r.Service, Object: r.Object, Request: string(r.Request),
			Result: r.Result, Reason: r.Reason, Committed: r.Committed, Count: int32(r.Count), Change: changes.proto(ctx, r),
		})
	}
	return out, err
}

// VerifyAuditLog checks the segments in the bucket. Damage is reported in the response.
func (a *auditAPI) VerifyAuditLog(ctx context.Context, req *fairleadv1.VerifyAuditLogRequest) (*fairleadv1.VerifyAuditLogResponse, error) {
	r, err := a.log.Verify(ctx, timeOrZero(req.GetSince()))
	return &fairleadv1.VerifyAuditLogResponse{
		Segments: int64(r.Segments), Records: int64(r.Records), UnsealedRecords: int64(r.Unsealed), Head: r.Head,
		Problems: conditionsProto(r.Problems), Notes: conditionsProto(r.Notes),
	}, err
}

func timeOrZero(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}
