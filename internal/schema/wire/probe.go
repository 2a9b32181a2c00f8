package wire

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// ProbeProto converts a probe to its protobuf form, which is nil if there is no probe.
func ProbeProto(p fleet.Probe) *pb.Probe {
	if p.Type == "" {
		return nil
	}
	return &pb.Probe{
		Type: string(p.Type), Path: p.Path, Headers: p.Headers, GrpcService: p.GRPCService, Command: p.Command,
		InitialDelay: DurationProto(p.InitialDelay), Period: DurationProto(p.Period), Timeout: DurationProto(p.Timeout),
		SuccessThreshold: ClampInt32(p.SuccessThreshold), FailureThreshold: ClampInt32(p.FailureThreshold),
		StartInterval: DurationProto(p.StartInterval),
	}
}

// ProbeFromProto converts a probe from its protobuf form. A nil message yields the zero value.
func ProbeFromProto(p *pb.Probe) fleet.Probe {
	return fleet.Probe{
		Type: fleet.ProbeType(p.GetType()), Path: p.GetPath(), Headers: p.GetHeaders(),
		GRPCService: p.GetGrpcService(), Command: p.GetCommand(),
		InitialDelay: p.GetInitialDelay().AsDuration(), Period: p.GetPeriod().AsDuration(), Timeout: p.GetTimeout().AsDuration(),
		SuccessThreshold: int(p.GetSuccessThreshold()), FailureThreshold: int(p.GetFailureThreshold()),
		StartInterval: p.GetStartInterval().AsDuration(),
	}
}

// NetworkCheckProto converts a check to its protobuf form.
func NetworkCheckProto(c fleet.NetworkCheck) *pb.ProbeCheck {
	return &pb.ProbeCheck{Probe: ProbeProto(c.Probe), HostNames: c.HostNames, Http2: c.HTTP2, Tls: c.TLS, MtlsService: c.MTLSService}
}

// NetworkCheck converts a check from its protobuf form.
func NetworkCheck(c *pb.ProbeCheck) fleet.NetworkCheck {
	return fleet.NetworkCheck{
		Probe: ProbeFromProto(c.GetProbe()), HostNames: c.GetHostNames(), HTTP2: c.GetHttp2(),
		TLS: c.GetTls(), MTLSService: c.GetMtlsService(),
	}
}
