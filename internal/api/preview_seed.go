package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file fills the volumes of a preview from the backups of the live ones.

// seed is a volume of a preview that has no data yet.
type seed struct {
	volume, live string
	backup       *backupset.StoredBackup // nil if none has the live volume
}

// seedPreview fills the empty volumes of a request's preview. Unless the request is valid and a backup exists, it changes
// nothing. It first stores the preview's record, so that the volumes expire even if the request gets no further.
func (a *resourceAPI) seedPreview(ctx context.Context, req *pb.ApplyResourcesRequest) (results []*pb.ResourceResult, _ error) {
	var record preview.Record
	claim := func(b *batch) (err error) {
		record, err = b.claimPreview(req)
		return err
	}
	if err := a.transact(ctx, true, claim); err != nil {
		return nil, err
	}
	release, err := a.previews.hold(record.Name())
	if err != nil {
		return nil, err
	}
	defer release()
	seeds, err := a.findSeeds(ctx, record)
	if err != nil || len(seeds) == 0 || req.GetDryRun() {
		return nil, err
	}
	validate := func(b *batch) error {
		_, err := b.apply(req)
		return err
	}
	if err := a.transact(ctx, true, validate); err != nil {
		return nil, err
	}
	if err := a.transact(ctx, false, claim); err != nil {
		return nil, err
	}
	for _, s := range seeds {
		note, err := a.fill(ctx, s)
		if err != nil {
			return nil, fmt.Errorf("cannot fill volume %s from the backup of %s: %w", s.volume, s.live, err)
		}
		results = append(results, &pb.ResourceResult{
			Kind: "Volume", Name: s.volume, Action: pb.ResourceResult_ACTION_CREATED, Notes: conditionsProto(alert.List{note}),
		})
	}
	return results, a.transact(ctx, false, claim) // the time that this took does not count
}

// findSeeds returns the preview's empty volumes. It fails if the preview would get no data at all.
func (a *resourceAPI) findSeeds(ctx context.Context, r preview.Record) (seeds []seed, _ error) {
	volumes, err := a.volumes.Load(ctx)
	if err != nil {
		return nil, err
	}
	var missing error
	getsData := false
	for _, name := range r.Volumes {
		if volumes.HasData(name) {
			getsData = true
			continue
		}
		s := seed{volume: name, live: r.LiveName(name)}
		switch s.backup, err = a.findLiveBackup(ctx, r.Application, s.live); {
		case err == nil:
			getsData = true
		case errors.Is(err, errcode.NotFound):
			missing = cmp.Or(missing, err)
		default:
			return nil, err
		}
		seeds = append(seeds, s)
	}
	if missing != nil && !getsData {
		return nil, errcode.New(errcode.Invalid, "schedule a backup with `fairlead set backup/NAME`, or omit --from-backup",
			"cannot start preview %s from a backup: %s", r.Name(), missing.Error()).WithReason(backupset.ReasonNoBackup)
	}
	return seeds, nil
}

// findLiveBackup returns the latest backup of one of an application's volumes, to a caller who may export that volume.
func (a *resourceAPI) findLiveBackup(ctx context.Context, application, volume string) (*backupset.StoredBackup, error) {
	if err := a.authorizer.permissions(ctx).check(ctx, rbac.ExecCommands, volume); err != nil {
		return nil, err
	}
	owner, _, owned, err := records.Get(ctx, a.Store, desired.KindVolumeOwner, volume)
	if err != nil {
		return nil, err
	}
	if owned && owner.Application != application {
		return nil, errcode.New(errcode.NotFound, "", "volume %s belongs to another application", volume)
	}
	return a.previews.LatestBackup(ctx, volume)
}

// fill imports a seed, and says what the volume then has.
func (a *resourceAPI) fill(ctx context.Context, s seed) (note alert.Alert, _ error) {
	if s.backup == nil {
		return alert.New("StartsEmpty", "It starts empty, because no backup has {volume}.", s.live), nil
	}
	volumes, err := a.volumes.Load(ctx)
	if err != nil {
		return note, err
	}
	// The live volumes are on hosts that suit their workloads, and together if they must be.
	req := &pb.ImportVolumeRequest{Volume: s.volume, Host: volumes.Volume(s.volume).Host}
	if host := volumes.Volume(s.live).Host; req.Host == "" && volumes.Hosts[host].Connected {
		req.Host = host
	}
	_, err = s.backup.Volumes(ctx, func(*pb.BackupProgress) {}, func(volume string, archive io.Reader) (err error) {
		if volume == s.live {
			_, err = a.volumes.Import(ctx, req, archive)
		}
		return err
	})
	began := s.backup.Record.GetTime().AsTime().Format(time.RFC3339)
	return alert.New("FromBackup", "It has the data of {volume}, from the backup of {time}.", s.live, began), err
}
