package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/certs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/selfreport"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// Environment variables set for instances. Recovery also reads them to rebuild lost records.
const (
	envService           = "FAIRLEAD_SERVICE"
	envRevision          = "FAIRLEAD_REVISION"
	envRevisionUID       = "FAIRLEAD_REVISION_UID"
	envSlot              = "FAIRLEAD_SLOT"
	envRestartGeneration = "FAIRLEAD_RESTART_GENERATION"
	envToken             = "FAIRLEAD_ASSIGNMENT" // not a secret: it is valid only with the host's key
	envPort              = "PORT"
	envIdentity          = "FAIRLEAD_IDENTITY" // directory with the service's certificate
	envServers           = "FAIRLEAD_SERVERS"  // addresses for endpoint discovery
	envZone              = "FAIRLEAD_ZONE"
)

// launcher prepares an instance's files and environment, starts its process, and removes the files
// afterwards. It has no mutable state of its own.
type launcher struct {
	cfg         Config
	dir         *statedir.Dir
	hostID      string // set in each instance's environment
	artifacts   *artifactCache
	certs       *certs.Manager
	selfReports *selfreport.Server
	relays      *relayList
}

// prepare checks that the template's command can run here, and downloads its executable, if any.
func (l *launcher) prepare(ctx context.Context, t service.Template) error {
	if err := l.checkTemplate(t); err != nil || t.Artifact == "" {
		return err
	}
	_, err := l.artifacts.get(ctx, t.Artifact)
	if statedir.IsDiskFull(err) {
		return errcode.New(errcode.Exhausted, "free up disk space for "+l.dir.Root, "cannot install %s: the disk is full: %w", t.Artifact, err)
	}
	return err
}

// checkTemplate returns an error if this host cannot run the template. It downloads nothing.
func (l *launcher) checkTemplate(t service.Template) error {
	if len(t.Command) == 0 {
		return errcode.New(errcode.Invalid, "", "cannot run an empty command")
	}
	for k := range t.Env {
		if k == "" || strings.ContainsAny(k, "=\x00") || strings.Contains(t.Env[k], "\x00") {
			return errcode.New(errcode.Invalid, "", "cannot set environment variable %q", k)
		}
	}
	if t.Dir != "" {
		if st, err := os.Stat(t.Dir); err != nil || !st.IsDir() || !filepath.IsAbs(t.Dir) {
			return errcode.New(errcode.Invalid, "", "working directory %s does not exist", t.Dir)
		}
	}
	if _, err := process.LookupUser(t.User); err != nil {
		return err
	}
	if t.Artifact != "" {
		return checkDigest(t.Artifact)
	}
	// Without a configured working directory, the instance runs in an empty one.
	dir := cmp.Or(t.Dir, l.dir.Path(dirWork))
	_, err := process.FindCommand(t.Command[0], dir, cmp.Or(t.Env["PATH"], l.cfg.Path))
	return err
}

func (l *launcher) newInstance(r instanceRecord) *instance {
	return &instance{
		rec: r, addr: netip.AddrPortFrom(l.cfg.Advertise, uint16(r.Port)),
		output:  &logs.File{Path: l.dir.Path(dirLogs, r.ID+".log"), MaxSize: l.cfg.MaxLogSize},
		recheck: make(chan struct{}, 1), done: make(chan struct{}),
		state: fleet.InstanceStarting,
	}
}

// instanceDir returns the path of an instance's directory: under the state directory, or under
// UserDir if the instance runs as another user.
func (l *launcher) instanceDir(id string, user *process.User) (string, error) {
	if user == nil {
		return l.dir.Path(dirWork, id), nil
	}
	if err := process.MakeUserInstancesDir(l.cfg.UserDir); err != nil {
		return "", err
	}
	return l.cfg.UserDir + "/" + id, nil
}

func (l *launcher) start(ctx context.Context, inst *instance, user *process.User) error {
	t := inst.rec.Assignment.Template
	f, err := process.MakeDirs(inst.rec.Dir, user)
	if err != nil {
		return err
	}
	if l.certs.Enabled() {
		l.certs.Install(ctx, inst.rec.certRecipient())
	}
	spec := process.Spec{User: user, Dir: cmp.Or(t.Dir, f.Work)}
	home := f.Work
	if user != nil {
		home = user.Home
	}
	spec.Env = l.environment(inst.rec, home, f.Temp)
	for _, arg := range t.Command {
		spec.Args = append(spec.Args, driver.ExpandVars(arg, spec.Env))
	}
	if spec.Path, err = l.executablePath(ctx, inst.rec, spec); err != nil {
		return err
	}
	if spec.Output, err = inst.output.Open(); err != nil {
		return err
	}
	defer spec.Output.Close() // the host never writes to it
	if inst.proc, err = process.Start(inst.rec.ID, spec); err != nil {
		return err
	}
	inst.rec.Pid, inst.rec.Start = inst.proc.ID()
	if err := l.dir.Write(instanceFile(inst.rec.ID), inst.rec); err != nil {
		killErr := inst.proc.Kill() // an unrecorded process must not keep running
		_, reapErr := inst.proc.Reap(l.cfg.Timing.KillTimeout)
		return errors.Join(err, killErr, reapErr)
	}
	return nil
}

// executablePath returns the file to execute: the artifact if there is one, or else the command.
func (l *launcher) executablePath(ctx context.Context, r instanceRecord, spec process.Spec) (string, error) {
	t := r.Assignment.Template
	if t.Artifact == "" {
		return process.FindCommand(spec.Args[0], spec.Dir, spec.Env["PATH"])
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	path, err := l.artifacts.get(ctx, t.Artifact)
	if err != nil || spec.User == nil {
		return path, err
	}
	return copyForUser(path, r.Dir)
}

// environment returns an instance's environment. The template can override defaults such as PATH, but
// not PORT or the FAIRLEAD variables that the host sets.
func (l *launcher) environment(r instanceRecord, home, tmp string) map[string]string {
	env := map[string]string{"PATH": l.cfg.Path, "HOME": home, "TMPDIR": tmp, "LANG": cmp.Or(os.Getenv("LANG"), "C.UTF-8")}
	a := r.Assignment
	maps.Copy(env, a.Template.Env)
	maps.Copy(env, map[string]string{
		envPort:              strconv.Itoa(r.Port),
		envService:           a.Service,
		envRevision:          a.Revision,
		envRevisionUID:       a.RevisionUID,
		envSlot:              a.Slot,
		envRestartGeneration: strconv.Itoa(int(a.RestartGeneration)),
		envToken:             a.Token,
		process.EnvInstance:  r.ID,
		process.EnvHost:      l.hostID,
	})
	env[envZone] = l.cfg.Zone
	if l.certs.Enabled() {
		env[envIdentity] = r.certRecipient().CertDir()
	}
	if servers := l.relays.viewServers(r.ID); len(servers) > 0 {
		env[envServers] = strings.Join(servers, ",")
	}
	if url := l.selfReports.URL(); url != "" {
		env[selfreport.EnvURL], env[selfreport.EnvToken] = url, l.selfReports.Token(r.ID)
	}
	return env
}

// removeOrphanedFiles deletes the directories and logs of instances that are not in knownIDs.
func (l *launcher) removeOrphanedFiles(knownIDs map[string]bool) error {
	var errs []error
	for _, dir := range []string{l.dir.Path(dirWork), l.dir.Path(dirLogs), l.cfg.UserDir} {
		entries, err := os.ReadDir(dir)
		if err != nil {
			errs = append(errs, fsutil.IgnoreNotExist(err))
			continue
		}
		for _, e := range entries {
			if id, _, _ := strings.Cut(e.Name(), "."); !knownIDs[id] {
				errs = append(errs, removeTree(filepath.Join(dir, e.Name())))
			}
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("cannot remove the files of old instances: %w", err)
	}
	return nil
}

// removeTree is like os.RemoveAll, but also removes read-only directories.
func removeTree(dir string) error {
	if os.RemoveAll(dir) == nil {
		return nil
	}
	werr := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			return os.Chmod(path, 0o700)
		}
		return nil // RemoveAll reports unreadable entries
	})
	return errors.Join(werr, os.RemoveAll(dir))
}
