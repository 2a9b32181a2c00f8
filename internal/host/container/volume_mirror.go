package container

import (
	"archive/tar"
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
)

// Mirror is a copy of a volume on the same disk, which can quickly be brought up to date. A backup fills it while the
// volume's writers run, updates it while they are paused, and then reads it at leisure. The caller must close it.
type Mirror struct {
	volume string
	home   string
	opened fs.FileInfo // of home
	dir    DetachedVolume
	pass   mirrorPass // the next one
	// inNamespace is set if the files belong to subordinate IDs.
	inNamespace bool
}

// mirrorState lists a volume's contents as a pass found them. The mirror's directory is flat, and has one copy of each
// inode, so a rename or a hard link costs nothing.
type mirrorState struct {
	Entries []mirrorEntry
	Files   map[string]*mirrorFile // by the name of the copy
	// Copied is set once the file system has failed to clone a file.
	Copied bool
}

// mirrorEntry is a directory, a symbolic link or one name of a file.
type mirrorEntry struct {
	Path, Target []byte // not strings, which JSON restricts to UTF-8
	Mode         int64
	Type         byte // as in package tar
	UID, GID     int
	Modified     time.Time
	File         string // the key in mirrorState.Files
	// Attributes are those of a directory. A file's belong to its inode.
	Attributes []sourcedir.Attribute
}

// NewMirror returns an empty mirror of a volume.
func (m ManagedVolumes) NewMirror(ctx context.Context, name string) (*Mirror, error) {
	opened, err := os.Stat(m.home(name))
	if err != nil {
		return nil, err
	}
	dir, err := m.newDetached()
	if err != nil {
		return nil, err
	}
	ids, inNamespace := volumeIDs(ctx)
	return &Mirror{
		volume: name, home: m.home(name), opened: opened, dir: dir, inNamespace: inNamespace,
		pass: mirrorPass{Tree: volumeTree{Dir: m.Path(name), IDs: ids}, Dir: string(dir)},
	}, nil
}

var mirrorPassInNamespace = userns.Define("fairlead-mirror", func(p mirrorPass, _ io.Reader) (mirrorState, error) {
	return p.run(context.Background())
})

// Update copies what has changed in the volume. If nothing writes to it meanwhile, the mirror is then exact, and the
// caller sets still to have that checked. A disk without room for the copy is [errcode.Exhausted]. After any error,
// the mirror can only be closed.
func (m *Mirror) Update(ctx context.Context, still bool) (err error) {
	m.pass.Still = still
	if m.inNamespace {
		m.pass.Last, err = mirrorPassInNamespace.Call(ctx, m.pass.Tree.IDs, m.pass, userns.Stdio{})
	} else {
		m.pass.Last, err = m.pass.run(ctx)
	}
	if now, _ := os.Stat(m.home); !os.SameFile(m.opened, now) {
		return errcode.New(errcode.Conflict, "try again", "volume %s was replaced or deleted meanwhile", m.volume)
	}
	return err
}

// IsClone reports whether the mirror shares all its data with the volume.
func (m *Mirror) IsClone() bool { return !m.pass.Last.Copied }

// Size returns the total size of the files in bytes.
func (m *Mirror) Size() (total int64) {
	for _, f := range m.pass.Last.Files {
		total += f.Size
	}
	return total
}

// Pack writes the mirror as a complete tar archive, like that of [ManagedVolumes.Export].
func (m *Mirror) Pack(ctx context.Context, w io.Writer) error {
	archive := tar.NewWriter(w)
	buffer := make([]byte, 256<<10)
	firstName := map[string]string{}
	for _, e := range m.pass.Last.Entries {
		h := &tar.Header{
			Typeflag: e.Type, Name: string(e.Path), Linkname: string(e.Target), Mode: e.Mode,
			Uid: e.UID, Gid: e.GID, ModTime: e.Modified, Format: tar.FormatPAX,
		}
		switch {
		case e.Type == tar.TypeDir:
			h.Name, h.PAXRecords = h.Name+"/", sourcedir.AttributeRecords(e.Attributes)
		case e.Type == tar.TypeReg && firstName[e.File] != "":
			h.Typeflag, h.Linkname = tar.TypeLink, firstName[e.File]
		case e.Type == tar.TypeReg:
			file := m.pass.Last.Files[e.File]
			h.Size, h.PAXRecords = file.Size, sourcedir.AttributeRecords(file.Attributes)
			firstName[e.File] = h.Name
		}
		if err := cmp.Or(ctx.Err(), archive.WriteHeader(h)); err != nil {
			return err
		}
		if h.Size == 0 {
			continue
		}
		if err := m.packFile(archive, e.File, h.Size, buffer); err != nil {
			return fmt.Errorf("cannot archive %.200q: %w", h.Name, err)
		}
	}
	return archive.Close()
}

func (m *Mirror) packFile(w io.Writer, name string, size int64, buffer []byte) error {
	f, err := os.Open(filepath.Join(string(m.dir), name))
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.CopyBuffer(w, io.LimitReader(f, size), buffer) // the archive notices a short file
	return err
}

// Close deletes the copy.
func (m *Mirror) Close() error { return m.dir.Remove() }
