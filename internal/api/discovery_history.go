package api

import (
	"cmp"
	"context"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

func (a *discoveryAPI) GetEvidenceHistory(ctx context.Context, req *fairleadv1.GetEvidenceHistoryRequest) (*fairleadv1.GetEvidenceHistoryResponse, error) {
	period := cmp.Or(req.GetSince().AsDuration(), 5*time.Minute)
	if period < time.Minute || period > time.Hour {
		return nil, errcode.New(errcode.Invalid, "use a period from 1m to 1h", "invalid period %s", period)
	}
	if err := a.health.checkServiceExists(ctx, req.GetService()); err != nil {
		return nil, err
	}
	samples, err := a.Diagnostics.EvidenceHistory(ctx, req.GetService(), req.GetInstance(), period)
	return &fairleadv1.GetEvidenceHistoryResponse{Samples: wire.MapSlice(samples, func(s engine.EvidenceSample) *fairleadv1.EvidenceSample {
		return &fairleadv1.EvidenceSample{At: wire.TimestampProto(s.At), Evidence: evidenceSummaryProto(s.EvidenceSummary)}
	})}, err
}

func (a *discoveryAPI) GetTrafficHistory(ctx context.Context, req *fairleadv1.GetTrafficHistoryRequest) (*fairleadv1.GetTrafficHistoryResponse, error) {
	samples := a.Diagnostics.TrafficHistory(req.GetService())
	if len(samples) == 0 {
		if err := a.health.checkServiceExists(ctx, req.GetService()); err != nil {
			return nil, err
		}
	}
	return &fairleadv1.GetTrafficHistoryResponse{Samples: wire.MapSlice(samples, func(s engine.TrafficSample) *fairleadv1.TrafficSample {
		return &fairleadv1.TrafficSample{At: wire.TimestampProto(time.Unix(s.UnixTime, 0)), Revision: s.Revision, Requests: requestRatesProto(s.RequestRates)}
	})}, nil
}

func requestRatesProto(r engine.RequestRates) *fairleadv1.RequestRates {
	if r == (engine.RequestRates{}) {
		return nil
	}
	return &fairleadv1.RequestRates{
		RequestsPerSecond: r.Requests, ErrorsPerSecond: r.Errors, ClientErrorsPerSecond: r.ClientErrors,
		P50: wire.DurationProto(r.P50), P99: wire.DurationProto(r.P99),
	}
}
