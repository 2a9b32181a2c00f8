package cli

import (
	"archive/tar"
	"bufio"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
)

// volumeChunkBytes limits the data in one message of an import, so that the message fits a 32 KiB buffer.
const volumeChunkBytes = 31 << 10

type volumeCmd struct {
	List    volumeListCmd    `cmd:"" help:"List volumes, with their hosts and workloads."`
	Export  volumeExportCmd  `cmd:"" help:"Copy a managed volume to a tar archive."`
	Import  volumeImportCmd  `cmd:"" help:"Fill a managed volume from a tar archive or a directory, and create it if necessary."`
	Restore volumeRestoreCmd `cmd:"" help:"Return a managed volume to a backup, and restart the instances that mount it."`
	Limit   volumeLimitCmd   `cmd:"" help:"Limit the size of a managed volume, if its file system has project quotas."`
	Delete  volumeDeleteCmd  `cmd:"" help:"Delete a managed volume and its data."`
}

type volumeListCmd struct{}

func (*volumeListCmd) Run(c *invocation, cl *client) error { return listVolumes(c, cl) }

func listVolumes(c *invocation, cl *client) error {
	return callAndPrint(c, cl.volumes.ListVolumes, &pb.ListVolumesRequest{}, func(m *pb.ListVolumesResponse) {
		ifEmpty := "No volumes found. To create one, deploy with --volume NAME:PATH."
		printList(c.out, "VOLUME KIND HOST SIZE USED-BY PROBLEM", ifEmpty, m.GetVolumes(), func(v *pb.VolumeStatus) []string {
			kind, size := "declared", "-"
			if v.GetManaged() {
				kind = "managed"
			}
			if v.SizeBytes != nil {
				size = formatBytes(v.GetSizeBytes())
			}
			if limit := v.GetLimitBytes(); limit > 0 {
				size += " of " + formatBytes(limit)
			}
			return []string{v.GetName(), kind, orDash(v.GetHost()), size, orDash(strings.Join(v.GetWorkloads(), ",")), orDash(v.GetProblem())}
		})
	})
}

type volumeArg struct {
	Name string `arg:"" help:"Name of the volume. volume/NAME is never taken for a short name."`
}

// resolve replaces a short name with that of the current application's volume. It never does so for a command that
// removes data, which must name the volume.
func (a *volumeArg) resolve(c *invocation, cl *client, removesData bool) error {
	name, exact := strings.CutPrefix(a.Name, "volume/")
	if a.Name = name; exact {
		return nil
	}
	app, origin, err := c.currentApplication()
	if err != nil || app == "" {
		return err
	}
	resp, err := cl.volumes.ListVolumes(c.ctx, &pb.ListVolumesRequest{})
	if err != nil {
		return apiError(err)
	}
	exists := func(name string) bool {
		return slices.ContainsFunc(resp.GetVolumes(), func(v *pb.VolumeStatus) bool { return v.GetName() == name })
	}
	switch full := nameInApplication(app, name); {
	case !exists(full):
		if !exists(name) && !strings.HasPrefix(name, app+"-") {
			fmt.Fprintf(c.env.Stderr, "Using %s. A volume of application %s would be named %s.\n", name, app, full)
		}
	case exists(name):
		return errcode.New(errcode.Invalid, "write "+full+" or volume/"+name, "%s may mean two volumes, because of %s", name, origin)
	case removesData:
		return errcode.New(errcode.Invalid, "write "+full, "this command removes data, so it needs the volume's full name; nothing was changed")
	default:
		a.Name = c.useFullName(full, origin)
	}
	return nil
}

type volumeExportCmd struct {
	volumeArg
	File  string `arg:"" help:"File to write, or - for standard output. A name that ends in .tgz or .gz selects gzip."`
	Force bool   `help:"Export the volume although an instance may write to it. The copy can be inconsistent."`
}

func (cmd *volumeExportCmd) Run(c *invocation, cl *client) error {
	if err := cmd.resolve(c, cl, false); err != nil {
		return err
	}
	if _, isTerminal := c.env.Stdout.(terminalWriter); cmd.File == "-" && isTerminal {
		return errcode.New(errcode.Invalid, "name a file, or redirect the output", "cannot write an archive to a terminal")
	} else if cmd.File == "-" {
		return cmd.download(c, cl, c.env.Stdout)
	}
	if info, err := os.Lstat(cmd.File); err == nil && !info.Mode().IsRegular() {
		return errcode.New(errcode.Invalid, "name a file, or - for standard output", "%s is not a regular file", cmd.File)
	}
	var downloadErr error
	err := fsutil.Write(cmd.File, func(f *os.File) error {
		if !strings.HasSuffix(cmd.File, ".tgz") && !strings.HasSuffix(cmd.File, ".gz") {
			out := newSyncingWriter(f)
			downloadErr = cmd.download(c, cl, out)
			return cmp.Or(downloadErr, out.syncs.Wait())
		}
		compressed := gzip.NewWriter(f)
		downloadErr = cmd.download(c, cl, compressed)
		return cmp.Or(downloadErr, compressed.Close())
	})
	if err != nil {
		return cmp.Or(downloadErr, err)
	}
	return c.out.printValueOrLine(map[string]string{"volume": cmd.Name, "file": cmd.File}, "volume %s exported to %s", cmd.Name, cmd.File)
}

func (cmd *volumeExportCmd) download(c *invocation, cl *client, w io.Writer) error {
	stream, err := cl.volumes.ExportVolume(c.ctx, &pb.ExportVolumeRequest{Volume: cmd.Name, Force: cmd.Force})
	if err != nil {
		return apiError(err)
	}
	defer stream.Close()
	for stream.Receive() {
		if notice := stream.Msg().GetNotice(); notice != "" {
			fmt.Fprintln(c.env.Stderr, "warning: "+sanitize(notice))
		}
		if _, err := w.Write(stream.Msg().GetData()); err != nil {
			return fmt.Errorf("cannot write the archive: %w", err)
		}
	}
	return apiError(stream.Err())
}

// syncingWriter has the disk write a file while more of it arrives, so that the last sync has little left to do. The
// caller must wait for syncs, because the system reports a failure only once.
type syncingWriter struct {
	file     *os.File
	unsynced int
	syncs    errgroup.Group
}

func newSyncingWriter(f *os.File) *syncingWriter {
	w := &syncingWriter{file: f}
	w.syncs.SetLimit(1)
	return w
}

func (w *syncingWriter) Write(p []byte) (int, error) {
	const syncBytes = 32 << 20
	if w.unsynced >= syncBytes && w.syncs.TryGo(w.file.Sync) {
		w.unsynced = 0
	}
	w.unsynced += len(p)
	return w.file.Write(p)
}

type volumeImportCmd struct {
	volumeArg
	Source string `arg:"" name:"file|dir" help:"A tar archive, which may be compressed with gzip, a directory, or - for standard input."`
	Host   string `placeholder:"HOST" help:"Host for the volume. Default: its present host, that of volumes mounted with it, or the one with most free space."`
	Force  bool   `help:"Replace the volume's data, also if it is on another host."`
}

func (cmd *volumeImportCmd) Run(c *invocation, cl *client) error {
	if err := cmd.resolve(c, cl, cmd.Force); err != nil {
		return err
	}
	source := c.env.Stdin
	if cmd.Source != "-" {
		f, err := os.Open(cmd.Source)
		if err != nil {
			return errcode.New(errcode.Invalid, "", "cannot import: %w", err)
		}
		defer f.Close()
		source = f
	}
	first := &pb.ImportVolumeRequest{Volume: cmd.Name, Host: cmd.Host, Force: cmd.Force}
	resp, err := importVolume(c, cl, first, cmd.Source, func(w io.Writer) error { return cmd.writeArchive(c, w, source) })
	if err != nil {
		return err
	}
	return printMessage(c.out, resp, func(m *pb.ImportVolumeResponse) { c.out.line("volume %s imported on host %s", cmd.Name, m.GetHost()) })
}

// importVolume sends the tar archive that write produces from source.
func importVolume(c *invocation, cl *client, first *pb.ImportVolumeRequest, source string, write func(io.Writer) error) (*pb.ImportVolumeResponse, error) {
	stream, err := cl.volumes.ImportVolume(c.ctx)
	if err != nil {
		return nil, apiError(err)
	}
	if err = stream.Send(first); err == nil {
		out := bufio.NewWriterSize(importWriter(stream.Send), volumeChunkBytes)
		if err = cmp.Or(write(out), out.Flush()); err == nil {
			err = stream.Send(&pb.ImportVolumeRequest{End: true})
		}
	}
	resp, responseErr := stream.CloseAndReceive()
	if err != nil && !errors.Is(err, io.EOF) { // otherwise the response has the cause
		return nil, fmt.Errorf("cannot import %s; nothing was changed: %w", source, err)
	}
	return resp, apiError(responseErr)
}

// writeArchive writes the source as an uncompressed tar archive.
func (cmd *volumeImportCmd) writeArchive(c *invocation, w io.Writer, source io.Reader) error {
	if info, err := os.Stat(cmd.Source); err == nil && info.IsDir() && cmd.Source != "-" {
		root, err := os.OpenRoot(cmd.Source)
		if err != nil {
			return err
		}
		defer root.Close()
		archive := tar.NewWriter(w)
		if err := sourcedir.WriteTree(c.ctx, archive, root, nil); err != nil {
			return err
		}
		return archive.Close()
	}
	buffered := bufio.NewReader(source)
	source = buffered
	if magic, _ := buffered.Peek(2); string(magic) == "\x1f\x8b" { // the next read repeats an error
		decompressed, err := gzip.NewReader(buffered)
		if err != nil {
			return fmt.Errorf("invalid gzip header: %v", err)
		}
		source = decompressed
	}
	_, err := io.Copy(w, source)
	return err
}

// importWriter sends what is written as the data of an import.
type importWriter func(*pb.ImportVolumeRequest) error

func (send importWriter) Write(p []byte) (n int, _ error) {
	for chunk := range slices.Chunk(p, volumeChunkBytes) {
		if err := send(&pb.ImportVolumeRequest{Data: chunk}); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}

type volumeDeleteCmd struct {
	volumeArg
	Force bool `help:"Forget a volume whose host is unreachable, or let the workloads of one whose data is lost start afresh."`
}

func (cmd *volumeDeleteCmd) Run(c *invocation, cl *client) error {
	if err := cmd.resolve(c, cl, true); err != nil {
		return err
	}
	before, _ := cl.volumes.ListVolumes(c.ctx, &pb.ListVolumesRequest{}) // it only affects the message
	req := &pb.DeleteVolumeRequest{Volume: cmd.Name, Force: cmd.Force}
	return callAndPrint(c, cl.volumes.DeleteVolume, req, func(*pb.DeleteVolumeResponse) {
		if host := hostOfUnusedCopy(before, cmd.Name); host != "" {
			c.out.line("volume %s now uses the copy on host %s; its previous data is given up", cmd.Name, host)
		} else {
			c.out.line("volume %s deleted", cmd.Name)
		}
	})
}

// hostOfUnusedCopy returns the host whose copy would take the place of the named volume if that were deleted, or "".
func hostOfUnusedCopy(list *pb.ListVolumesResponse, name string) (host string) {
	for _, v := range list.GetVolumes() {
		if v.GetName() == name && v.GetProblem() == volume.UnusedCopy {
			host = max(host, v.GetHost())
		}
	}
	return host
}

// noteKeptVolumes tells the user that deleting a workload with this template has left its volumes.
func noteKeptVolumes(c *invocation, t *pb.Template) {
	if names := templatepb.TemplateFromProto(t).VolumeNames(); len(names) > 0 {
		fmt.Fprintf(c.env.Stderr, "The data in its volumes is kept: %s. See `fairlead volume list`.\n", sanitize(strings.Join(names, ", ")))
	}
}

// warnOfLostVolumes names the managed volumes of a host that has been retired.
func warnOfLostVolumes(c *invocation, cl *client, host string) {
	resp, _ := cl.volumes.ListVolumes(c.ctx, &pb.ListVolumesRequest{}) // the host is retired either way
	for _, v := range resp.GetVolumes() {
		switch other := hostOfUnusedCopy(resp, v.GetName()); {
		case !v.GetManaged() || v.GetHost() != host || v.GetProblem() == volume.UnusedCopy:
		case other != "":
			fmt.Fprintf(c.env.Stderr, "warning: Volume %s was on this host, but host %s has a copy, which is outdated unless "+
				"you restored a backup from before a move. To use that copy, run `fairlead volume delete %[1]s --force`. "+
				"To use this host's data or a backup, run `fairlead volume import %[1]s FILE|DIR --force`.\n", sanitize(v.GetName()), sanitize(other))
		default:
			fmt.Fprintf(c.env.Stderr, "warning: The data of volume %s is on this host, in DATA/host/%s/volumes/%[1]s/data. "+
				"To use it again, run `fairlead volume import %[1]s FILE|DIR --force`.\n", sanitize(v.GetName()), host)
		}
	}
}
