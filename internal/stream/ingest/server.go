// Package ingest serves the gRPC streams on which clients and relays report request outcomes, and on
// which probers receive targets and report results. It decodes messages and passes them to the
// handlers in [Config].
package ingest

import (
	"context"
	"errors"
	"io"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// Config supplies a [Server]'s handlers.
type Config struct {
	// PeerName returns the authenticated name of a stream's peer.
	PeerName func(ctx context.Context) (string, error)
	// NewClientHandler returns the handler for one client's stream of outcome reports. The handler is
	// called serially and returns false if this server is not accepting reports.
	NewClientHandler func(ctx context.Context) (func(*pb.ReportOutcomesRequest) bool, error)
	// NewRelaySink returns the receiver of one relay's stream. If nil, relay reports are rejected.
	NewRelaySink func(ctx context.Context) MergedSink
	// Probing configures ProbeService. The zero value disables it.
	Probing ProbeConfig
}

// Server receives request outcomes and probe results over gRPC.
type Server struct {
	pb.UnimplementedEvidenceServiceServer
	cfg Config
}

// New returns a Server that uses the given handlers.
func New(cfg Config) *Server { return &Server{cfg: cfg} }

// Register registers the services with a gRPC server.
func (s *Server) Register(r grpc.ServiceRegistrar) {
	pb.RegisterEvidenceServiceServer(r, s)
	if s.cfg.Probing.Open != nil {
		pb.RegisterProbeServiceServer(r, &probeServer{peerName: s.cfg.PeerName, cfg: s.cfg.Probing})
	}
}

// ReportOutcomes receives a client's batches of request outcomes. It returns Unavailable if this
// server stops accepting them, so that the client reconnects to the leader.
func (s *Server) ReportOutcomes(stream pb.EvidenceService_ReportOutcomesServer) error {
	handle, err := s.cfg.NewClientHandler(stream.Context())
	if err != nil {
		return status.Error(codes.Unauthenticated, err.Error())
	}
	return ReceiveAll(stream, &pb.ReportOutcomesResponse{}, func(message []byte) (bool, error) {
		m, err := new(Decoder).Decode(slices.Clone(message))
		return err == nil && handle(m), err
	})
}

// ReportMerged is like ReportOutcomes, for outcomes that a relay has merged from its clients.
func (s *Server) ReportMerged(stream pb.EvidenceService_ReportMergedServer) error {
	if s.cfg.NewRelaySink == nil {
		return status.Error(codes.Unimplemented, "this server does not accept reports from relays")
	}
	sink := s.cfg.NewRelaySink(stream.Context())
	return ReceiveAll(stream, &pb.ReportMergedResponse{}, func(message []byte) (bool, error) { return SubmitMerged(message, sink) })
}

// ReceiveAll passes each message to handle, which must not retain it. It fails with Unavailable if one is not
// accepted. At the end of the stream, it sends the response.
func ReceiveAll(stream grpc.ServerStream, response any, handle func(message []byte) (accepted bool, _ error)) error {
	for m := (&rawMessage{handle: handle}); ; {
		switch err := stream.RecvMsg(m); {
		case errors.Is(err, io.EOF):
			return stream.SendMsg(response)
		case err != nil:
			return err
		case m.err != nil:
			return status.Error(codes.InvalidArgument, m.err.Error())
		case !m.accepted:
			return status.Error(codes.Unavailable, "cannot accept request outcomes: this replica is not the leader or is still starting")
		}
	}
}
