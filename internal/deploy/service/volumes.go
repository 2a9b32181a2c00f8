package service

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Volume is the record of a volume that a workload has asked for. It outlives its workloads.
type Volume struct {
	// Host has the volume's data. It is set before the first use of a managed volume, and before the first single
	// writer of a declared one starts, except on network storage. All instances that mount the volume are then
	// placed there. Only an import changes it, or the evidence of one that a restore has lost.
	Host string `json:"host,omitempty"`
	// Managed means that Host keeps the data in its own directory.
	Managed bool `json:"managed,omitempty"`
	// Created is when Host first reported having the managed volume. From then on, it is never created again.
	Created time.Time `json:"created,omitzero"`
	// Missing means that Host lacked the data of the managed volume when it was last connected.
	Missing bool `json:"missing,omitempty"`
	// Rival is another host that has data for the managed volume, if this record is from a restored backup. The volume
	// may have been moved there since, so no instance starts until only one of them has it.
	Rival string `json:"rival,omitempty"`
	// Surveyed is the [LostPeriod.To] of the latest restore after which every host has had the chance to become Rival.
	Surveyed string `json:"surveyed,omitempty"`
	// Declared means that a host declares the volume, or did when it was used. It is then never created.
	Declared bool `json:"declared,omitempty"`
}

// BucketVolumePrefix precedes the name of a Cloud Storage bucket that is mounted as a volume.
const BucketVolumePrefix = "gs:"

// CheckInstanceCount returns an error if d's count or range is more than the volumes of t allow.
func (d Desired) CheckInstanceCount(t workload.Template) error {
	if a := d.Autoscaling; a.Enabled() {
		return t.CheckWriters(a.Max, fmt.Sprintf("up to %d instances", a.Max), "set the maximum to 1 instance")
	}
	return t.CheckWriters(d.Instances, fmt.Sprintf("%d instances", d.Instances), "use 1 instance")
}

// RetiredVolumeHint tells the user what to do about a volume whose host was retired.
const RetiredVolumeHint = "declare a volume with a new name, holding the restored data or empty to start afresh, and mount that"

// missingVolume describes the first of the revision's volumes that a host lacks, or returns "".
func (f hostFilter) missingVolume(host string) string {
	if f.commandHost != "" && f.commandHost != host {
		return "a command on host " + f.commandHost + " writes to its network volume"
	}
	for _, v := range f.template.AllVolumes() {
		volume := f.cluster.Volume(v.Name)
		switch home := volume.Host; {
		case home == "" || home == host:
		case f.cluster.IsRetired(home):
			return fmt.Sprintf("volume %s was on the retired host %s: %s", v.Name, home, f.cluster.LostDataHint(v.Name))
		case f.cluster.Hosts[home].Kubernetes || f.cluster.Hosts[host].Kubernetes:
			return fmt.Sprintf("the data of volume %s is on %s; %s", v.Name, home, workload.VolumeMoveHint)
		default:
			return fmt.Sprintf("the data of volume %s is on host %s", v.Name, home)
		}
		if err := f.cluster.checkVolumeKnown(v); err != nil && !v.OnNetwork() {
			return err.Error()
		}
		if !volume.Managed && !f.cluster.IsNewVolume(v.Name) && !slices.Contains(f.cluster.Hosts[host].Volumes, v.Name) {
			if h := f.cluster.Hosts[host]; h.Kubernetes && !h.Connected {
				continue // the work waits for the runtime, which then has its claims checked
			} else if h.Kubernetes {
				return "missing volume: create a claim with the data of " + v.Name + ", and add it to runtime.allow.claims"
			}
			return fmt.Sprintf("missing volume: start the host with --volume %s=DIR", v.Name)
		}
	}
	return ""
}

// ErrHostsReconnecting is the error of a check that must wait until hosts have had time to connect.
var ErrHostsReconnecting = errors.New("hosts are still reconnecting")

// checkVolumeKnown returns an error if v's data is missing. It also does if v needs a single writer or would be
// created, and a host that has not reported may write to the volume or have its data.
func (cs *ClusterState) checkVolumeKnown(v workload.VolumeMount) error {
	if !v.OnNetwork() && cs.HostOfVolume(v.Name) != "" {
		if stored := cs.Volume(v.Name); cs.LostPeriod.EndedAfter(stored.Created) && stored.Surveyed != cs.LostPeriod.To && !v.ReadOnly {
			if err := cs.CheckReconciled(); err != nil { // another host may have newer data
				return fmt.Errorf("cannot use volume %s yet: %w", v.Name, err)
			}
		}
		return cs.checkDataPresent(v.Name) // the host that has the data admits one writer
	}
	if !v.SingleWriter() && !cs.IsNewVolume(v.Name) {
		return nil
	}
	if err := cs.CheckReconciled(); err != nil {
		return fmt.Errorf("cannot use volume %s yet: %w", v.Name, err)
	}
	if host := cs.DoubtfulVolumes()[v.Name]; host != "" {
		return fmt.Errorf("volume %s may have been written on the retired host %s after the restored backup: %s", v.Name, host, RetiredVolumeHint)
	}
	return nil
}

// CheckVolumes returns an error if an instance of t could give a volume a second writer, or miss its
// data. It relies on hosts' reports, because a restored store does not know every writer. It disregards
// the writers for which isOwn is true. Another writer is a [saga.Failure] with [FailureVolumeInUse].
func (cs *ClusterState) CheckVolumes(t workload.Template, isOwn func(host string, w fleet.VolumeWriter) bool) error {
	for _, v := range t.AllVolumes() {
		if err := cs.checkVolumeKnown(v); err != nil {
			return err
		}
		host, other := "", fleet.VolumeWriter{}
		for name, h := range cs.Hosts {
			for _, w := range h.VolumeWriters {
				// A host that has shut down resumes only the slots that the store cannot judge.
				gone := cs.IsRetired(name) || h.Left && !cs.LostPeriod.Created(w.RevisionUID)
				conflicts := v.ConflictsWith(workload.VolumeMount{Name: w.Volume, SubPath: w.SubPath, Shared: w.Shared})
				if conflicts && !gone && !isOwn(name, w) && (host == "" || name < host) {
					host, other = name, w
				}
			}
		}
		if host != "" {
			return cs.volumeInUseError(host, other)
		}
	}
	return nil
}

func (cs *ClusterState) volumeInUseError(host string, w fleet.VolumeWriter) error {
	advice := fmt.Sprintf("run `fairlead delete %s`, or keep it and delete this workload", w.Service)
	if !cs.Hosts[host].Connected {
		advice = fmt.Sprintf("reconnect the host, or shut it down and run `fairlead cluster hosts retire %s`", host)
	} else if w.Task {
		advice = "wait for its task or command to finish"
	}
	return &saga.Failure{
		Code:   FailureVolumeInUse,
		Reason: fmt.Sprintf("cannot write to volume %s: %s on host %s writes to it; %s", w.Volume, w.Revision, host, advice),
	}
}

// CheckVolumes is [ClusterState.CheckVolumes] for an instance of the service that is to start on host
// now. If host is "", the exclusive handover is still to come, and will stop the service's other writers.
func (s *Snapshot) CheckVolumes(t workload.Template, host string, cs *ClusterState) error {
	return cs.CheckVolumes(t, func(writerHost string, w fleet.VolumeWriter) bool {
		writer := s.Revision(w.Revision).Value
		recorded := writer.UID == w.RevisionUID
		if IsCommandOf(s.Service, w) && !t.IsDatabase() {
			return host == "" || host == writerHost // placement keeps the instance on that host
		}
		if w.Task && recorded && writer.Release.Slot.Host == writerHost { // deploys wait for a release command
			return host == "" || host == writerHost && !writer.Release.MayRun()
		}
		return !w.Task && w.Service == s.Service && (recorded || t.Exclusive() && (host == "" || host == writerHost))
	})
}
