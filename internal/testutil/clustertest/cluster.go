// Package clustertest runs the fairlead binary as a region on loopback: PostgreSQL, two control-plane
// replicas, two relays and a gateway. Tests and benchmarks use it to kill, pause and measure them.
package clustertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// Region is the name of every cluster's region.
const Region = "sim"

// pollInterval is the delay between checks of a condition that a caller waits for.
const pollInterval = 20 * time.Millisecond

// Config configures a Cluster.
type Config struct {
	// Binary is the path of the fairlead binary.
	Binary string
	// Dir receives each process's data directory NAME and its log NAME.log. Close does not remove
	// it. It contains Unix sockets, so its path must be short.
	Dir string
	// ControlFlags are additional flags of both replicas.
	ControlFlags []string
	// Faults adds a synchronous PostgreSQL standby, and a bucket that can hang. It needs SeaweedFS.
	Faults bool
	// Prepare, if set, is called with the name and command of each process before every start.
	Prepare func(name string, cmd *exec.Cmd)
}

// Cluster is a running region. [Cluster.Join] adds hosts, probers and agents. Its other methods are
// safe for concurrent use.
type Cluster struct {
	Controls, Relays []*Process
	Gateway          *Process
	// GatewayHostAddr is the address at which hosts connect to the gateway.
	GatewayHostAddr string
	// CADir is the directory of the certificate authority, which the replicas share.
	CADir    string
	Database *Database
	// Bucket is nil without [Config.Faults]; the bucket is then a directory.
	Bucket *Bucket

	cfg     Config
	env     []string
	storage []string // the flags that locate the replicas' shared state
	closers []func()
}

// Start starts a cluster. It returns when a leader is elected and the relays and the gateway are
// ready. ctx limits only the start. The processes die with the calling process.
func Start(ctx context.Context, cfg Config) (*Cluster, error) {
	c := &Cluster{cfg: cfg, CADir: filepath.Join(cfg.Dir, "ca")}
	c.env = append(os.Environ(), "NO_COLOR=1", "FAIRLEAD_TOKEN=", "FAIRLEAD_CONFIG="+filepath.Join(cfg.Dir, "config.json"))
	if err := c.start(ctx); err != nil {
		c.Close()
		return nil, fmt.Errorf("cannot start the cluster: %w", err)
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context) (err error) {
	if err := os.MkdirAll(c.cfg.Dir, 0o755); err != nil {
		return err
	}
	if c.Database, err = startDatabase(c.cfg.Faults); err != nil {
		return err
	}
	c.closers = append(c.closers, c.Database.remove)
	bucket := filepath.Join(c.cfg.Dir, "bucket")
	if c.cfg.Faults {
		if c.Bucket, err = c.startBucket(ctx, bucket); err != nil {
			return err
		}
		bucket, c.env = c.Bucket.url, append(c.env, bucketEnv...)
	}
	if err := c.startControls(ctx, bucket); err != nil {
		return err
	}
	if _, err := c.Leader(ctx); err != nil {
		return err
	}
	for _, name := range []string{"relay-1", "relay-2"} {
		relay, err := c.Join(ctx, "relay", name)
		if err != nil {
			return err
		}
		c.Relays = append(c.Relays, relay)
	}
	if c.GatewayHostAddr, err = c.reserveAddress(); err != nil {
		return err
	}
	if c.Gateway, err = c.Join(ctx, "gateway", "gateway", "--host-listen", c.GatewayHostAddr); err != nil {
		return err
	}
	for _, p := range c.Processes() {
		if err := p.AwaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) startControls(ctx context.Context, bucket string) error {
	c.storage = []string{
		"--region", Region, "--store", c.Database.URL, "--ca-dir", c.CADir, "--bucket", bucket,
		"--secret-key-file", filepath.Join(c.cfg.Dir, "secret.key"),
	}
	for _, name := range []string{"control-1", "control-2"} {
		p, err := c.newProcess("control", name)
		if err != nil {
			return err
		}
		p.args = slices.Concat(p.args, []string{"--api", p.Addr}, c.storage, c.cfg.ControlFlags)
		c.Controls = append(c.Controls, p)
		if err := p.Start(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Join starts a process that joins the cluster with a new token.
func (c *Cluster) Join(ctx context.Context, role, name string, flags ...string) (*Process, error) {
	token, err := c.CLI(ctx, "token", "create", "--role", role)
	if err != nil {
		return nil, err
	}
	p, err := c.newProcess(role, name)
	if err != nil {
		return nil, err
	}
	p.args = slices.Concat(p.args, []string{
		"--name", name, "--control", c.Controls[0].Addr + "," + c.Controls[1].Addr, "--token", strings.TrimSpace(token),
	}, flags)
	if role == "relay" || role == "gateway" {
		p.args = append(p.args, "--listen", p.Addr)
	}
	return p, p.Start(ctx)
}

func (c *Cluster) newProcess(role, name string) (*Process, error) {
	addr, errAddr := c.reserveAddress()
	ops, errOps := c.reserveAddress()
	if err := errors.Join(errAddr, errOps); err != nil {
		return nil, err
	}
	data := filepath.Join(c.cfg.Dir, name)
	p := &Process{
		Name: name, Addr: addr, Ops: ops, Data: data, Log: data + ".log",
		binary: c.cfg.Binary, env: c.env, args: []string{role, "--data", data, "--ops", ops, "--pprof"},
		socket: newSocketTransport(data), prepare: c.cfg.Prepare,
	}
	c.closers = append(c.closers, p.Kill)
	return p, nil
}

func (c *Cluster) reserveAddress() (string, error) {
	address, release, err := porttest.Reserve()
	if err == nil {
		c.closers = append(c.closers, release)
	}
	return address, err
}

// Close kills all processes and removes the database.
func (c *Cluster) Close() {
	for _, closer := range slices.Backward(c.closers) {
		closer()
	}
}

// Processes returns the replicas, the relays and the gateway.
func (c *Cluster) Processes() []*Process {
	return slices.Concat(c.Controls, c.Relays, []*Process{c.Gateway})
}

// PostgresPIDs returns the pids of all PostgreSQL processes.
func (c *Cluster) PostgresPIDs() []int { return c.Database.pids() }

// Leader waits until a replica that is neither killed nor paused reports that it is the leader.
func (c *Cluster) Leader(ctx context.Context) (*Process, error) {
	for {
		if p := c.preferredReplica(); p != nil && !p.LeadingSince().IsZero() {
			return p, nil
		}
		if !retry.Sleep(ctx, pollInterval) {
			return nil, fmt.Errorf("no replica is the leader: %w", ctx.Err())
		}
	}
}

// preferredReplica returns the running replica that was elected last, any running replica if none
// leads, or nil. Two replicas report leadership for a moment after a paused leader resumes.
func (c *Cluster) preferredReplica() (best *Process) {
	for _, p := range c.Controls {
		if p.Running() && (best == nil || p.LeadingSince().After(best.LeadingSince())) {
			best = p
		}
	}
	return best
}

var errNoReplica = errors.New("no control-plane replica is running")

// CLI runs a command as the administrator against a running replica, and returns its standard output.
func (c *Cluster) CLI(ctx context.Context, args ...string) (string, error) {
	replica := c.preferredReplica()
	if replica == nil {
		return "", errNoReplica
	}
	return c.run(ctx, replica, args)
}

// Restore runs `fairlead cluster restore --confirm` with args on the cluster's store. No replica may be running.
func (c *Cluster) Restore(ctx context.Context, args ...string) error {
	_, err := c.run(ctx, c.Controls[0], slices.Concat([]string{"cluster", "restore", "--confirm"}, args, c.storage))
	return err
}

// LazyGC is an environment variable that saves about a third of a short command's CPU time.
const LazyGC = "GOGC=400"

func (c *Cluster) run(ctx context.Context, replica *Process, args []string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, c.cfg.Binary, args...)
	cmd.Env, cmd.Stderr = append(slices.Clone(c.env), "FAIRLEAD_DATA="+replica.Data, LazyGC), &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("cannot run fairlead %s: %w\n%s", strings.Join(args, " "), err, &stderr)
	}
	return string(out), err
}
