package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// subject is a version of Fairlead to measure. The working tree's benchmarks drive every subject, so that all
// are measured by the same method.
type subject struct {
	name     string
	source   string // root of its source tree
	programs string // directory for the programs that are built from that source
	fairlead string // path of its binary; empty to build it

	accepts map[*laterFlag]bool // nil until the binary has been asked
}

// laterFlag is a flag that selects what earlier versions did by default. Those versions run without it.
type laterFlag struct{ command, words string }

var (
	flagNoIsolate       = &laterFlag{"up", "--no-isolate"}
	flagNoHTTPSRedirect = &laterFlag{"up", "--no-https-redirect"}
	flagHostLoopback    = &laterFlag{"deploy", "--host-access loopback"}
	flagJobNoWait       = &laterFlag{"job run", "--no-wait"}
	flagRestoreNoWait   = &laterFlag{"region failover restore", "--no-wait"}

	laterFlags = []*laterFlag{flagNoIsolate, flagNoHTTPSRedirect, flagHostLoopback, flagJobNoWait, flagRestoreNoWait}
)

// withFlag appends f to args if the subject has it. Call buildFairlead first.
func (s *subject) withFlag(f *laterFlag, args ...string) []string {
	if !s.accepts[f] {
		return args
	}
	return slices.Concat(args, strings.Fields(f.words))
}

// buildFairlead returns the absolute path of the subject's binary, building it unless one was given.
func (s *subject) buildFairlead(ctx context.Context) (program string, err error) {
	if s.fairlead == "" {
		program, err = s.buildFromSource(ctx, ".", "./cmd/fairlead")
	} else {
		program, err = filepath.Abs(s.fairlead)
	}
	if err != nil || s.accepts != nil {
		return program, err
	}
	if _, err := runCommand(ctx, ".", program, "--help"); err != nil {
		return "", err
	}
	s.accepts = map[*laterFlag]bool{}
	for _, f := range laterFlags {
		args := strings.Fields(f.command + " " + f.words + " --help")
		s.accepts[f] = exec.CommandContext(ctx, program, args...).Run() == nil
	}
	return program, nil
}

// buildFromSource compiles a command in one of the subject's modules, and returns the binary's path.
func (s *subject) buildFromSource(ctx context.Context, module, command string) (string, error) {
	return buildInto(ctx, s.programs, filepath.Join(s.source, module), command)
}

// checkOut copies a commit of the repository into dir, and returns it as a subject.
func checkOut(ctx context.Context, repository, commit, dir string) (*subject, error) {
	out, err := runCommand(ctx, repository, "git", "rev-parse", "--short", "--verify", "--quiet", "--end-of-options", commit+"^{commit}")
	if err != nil {
		return nil, fmt.Errorf("cannot find the commit %q; in a shallow clone, run `git fetch --unshallow` first", commit)
	}
	s := &subject{name: strings.TrimSpace(out), source: filepath.Join(dir, "source"), programs: dir}
	if err := os.MkdirAll(s.source, 0o755); err != nil {
		return nil, err
	}
	archive := filepath.Join(dir, "source.tar")
	if _, err := runCommand(ctx, repository, "git", "archive", "--output", archive, s.name); err != nil {
		return nil, err
	}
	_, err = runCommand(ctx, s.source, "tar", "-xf", archive)
	return s, err
}
