package api

import (
	"bufio"
	"context"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"filippo.io/age"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// backupMessageBytes limits a message in a backup's stream.
const backupMessageBytes = 256 << 10

// backupAPI implements BackupAPIService.
type backupAPI struct {
	source *backup.Source
	deps   *deps
}

// CreateBackup streams a backup that is encrypted for the request's recipient.
func (a backupAPI) CreateBackup(ctx context.Context, req *fairleadv1.CreateBackupRequest, stream *connect.ServerStream[fairleadv1.CreateBackupResponse]) error {
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	recipients, err := age.ParseRecipients(strings.NewReader(req.GetRecipient()))
	if err != nil || len(recipients) != 1 {
		return errcode.New(errcode.Invalid, "use the public key that age-keygen prints, which starts with age1", "the recipient is not one age public key")
	}
	out := bufio.NewWriterSize(backupStream{stream}, backupMessageBytes)
	if err := a.source.Create(ctx, out, recipients[0], req.GetOmitBucket()); err != nil {
		return err
	}
	return out.Flush()
}

// ConfirmBackup records a successful backup.
func (a backupAPI) ConfirmBackup(ctx context.Context, req *fairleadv1.ConfirmBackupRequest) (*fairleadv1.ConfirmBackupResponse, error) {
	if req.GetBackup() != nil && req.GetBackup().GetId() != req.GetId() {
		return nil, errcode.New(errcode.Invalid, "", "the record is of another backup")
	}
	if err := a.source.Confirm(ctx, req.GetId()); err != nil || req.GetBackup() == nil {
		return &fairleadv1.ConfirmBackupResponse{}, err
	}
	return &fairleadv1.ConfirmBackupResponse{}, a.source.AddToHistory(ctx, req.GetBackup(), req.GetPruned())
}

// CopyVolumes streams the volumes of a backup.
func (a backupAPI) CopyVolumes(ctx context.Context, req *fairleadv1.CopyVolumesRequest, stream *connect.ServerStream[fairleadv1.CopyVolumesResponse]) error {
	if err := stream.Send(&fairleadv1.CopyVolumesResponse{}); err != nil { // the first volume may take long
		return err
	}
	include := func(name string) bool { return !slices.Contains(req.GetExclude(), name) }
	return a.deps.volumes.Copy(ctx, include, stream.Send)
}

// backupStream sends each write as one message.
type backupStream struct {
	stream *connect.ServerStream[fairleadv1.CreateBackupResponse]
}

func (s backupStream) Write(p []byte) (int, error) {
	if err := s.stream.Send(&fairleadv1.CreateBackupResponse{Data: p}); err != nil {
		return 0, err
	}
	return len(p), nil
}
