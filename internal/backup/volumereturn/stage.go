// Package volumereturn brings back the volumes of a restored backup. A restore runs while the control plane is stopped,
// and so cannot reach hosts. It leaves the volumes' archives in a directory, from which the next leader imports those
// whose data has not survived.
package volumereturn

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	filePlan      = "plan.json"
	archiveSuffix = ".tar.zst"
)

// Plan says what the leader does about hosts that do not connect. It waits for those that the plan does not name.
type Plan struct {
	// Lost lists the hosts that the user has declared lost.
	Lost []string `json:"lost,omitempty"`
	// Former lists the hosts of the `fairlead up` that made the backup. They are lost if another `up` takes its place.
	Former []string `json:"former,omitempty"`
}

// Dir is the directory in which the archives wait.
type Dir string

func (d Dir) archive(volume string) string { return filepath.Join(string(d), volume+archiveSuffix) }

// Stage replaces the directory's contents with the wanted volumes of a backup. It changes nothing unless it has read
// all of them. It returns the backup's record, if it has one.
func (d Dir) Stage(ctx context.Context, b backupset.Backup, plan Plan, wanted func(volume string) bool, p backupset.Progress) (*pb.BackupRecord, error) {
	partial := Dir(d + ".partial")
	if err := cmp.Or(os.RemoveAll(string(partial)), os.Mkdir(string(partial), 0o700)); err != nil {
		return nil, err
	}
	defer os.RemoveAll(string(partial))
	record, err := b.Volumes(ctx, p, func(name string, archive io.Reader) error {
		if !workload.CanManageVolume(name) {
			return fmt.Errorf("the backup has a volume with the invalid name %.100q", name)
		}
		if !wanted(name) {
			return nil
		}
		if err := fsutil.Write(partial.archive(name), func(f *os.File) error { return compress(f, archive) }); err != nil {
			return fmt.Errorf("cannot save volume %s in %s: %w", name, filepath.Dir(string(d)), err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err := fsutil.WriteJSON(filepath.Join(string(partial), filePlan), plan); err != nil {
		return nil, err
	}
	if err := d.Remove(); err != nil || len(partial.Volumes())+len(plan.Lost) == 0 {
		return record, err
	}
	return record, cmp.Or(os.Rename(string(partial), string(d)), fsutil.SyncDir(filepath.Dir(string(d))))
}

// Remove deletes the directory.
func (d Dir) Remove() error { return os.RemoveAll(string(d)) }

func compress(w io.Writer, r io.Reader) error {
	compressed, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return err
	}
	_, err = io.Copy(compressed, r)
	return cmp.Or(err, compressed.Close())
}

// Volumes returns the sorted names of the volumes that wait.
func (d Dir) Volumes() (names []string) {
	entries, _ := os.ReadDir(string(d)) // it exists only after a restore
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), archiveSuffix); ok {
			names = append(names, name)
		}
	}
	return names
}

// read passes a volume's tar archive to consume.
func (d Dir) read(volume string, consume func(io.Reader) error) error {
	f, err := os.Open(d.archive(volume))
	if err != nil {
		return err
	}
	defer f.Close()
	archive, err := zstd.NewReader(f)
	if err != nil {
		return err
	}
	defer archive.Close()
	return consume(archive)
}

// Has reports whether the volume has yet to return.
func (d Dir) Has(volume string) bool { return slices.Contains(d.Volumes(), volume) }
