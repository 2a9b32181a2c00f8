package kube

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	logAnswerTimeout = 3 * time.Second
	logReadTimeout   = 10 * time.Second // less than the leader waits for a host's lines
)

// CopyLog brings the file at [driver.Ref.LogPath] up to date. With follow, it continues until the pod has ended.
func (p *Pod) CopyLog(ctx context.Context, follow bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	following, ended := map[string]bool{}, make(chan string)
	for {
		changed := p.changed.Wait()
		others := slices.DeleteFunc(p.loggedContainers(), func(c corev1.ContainerStatus) bool { return following[c.Name] })
		err := p.readLogs(ctx, false, others...)
		if status, _ := p.Status(); status.Deleted { // its log can disappear at any time; see finishLog
			err = nil
		}
		if err != nil || !follow || p.logDone.Load() {
			return err
		}
		for _, c := range others {
			if following[c.Name] = c.State.Running != nil; following[c.Name] {
				go func() {
					_ = p.readLogs(ctx, true, c) // the next pass reports a lasting error
					retry.Sleep(ctx, time.Second)
					select {
					case ended <- c.Name:
					case <-ctx.Done():
					}
				}()
			}
		}
		select {
		case name := <-ended:
			delete(following, name)
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// setRef completes a new or adopted Pod.
func (p *Pod) setRef(ref driver.Ref) {
	p.ref, p.log.File.Path, p.log.File.Limits, p.log.Sidecars = ref, ref.LogPath, ref.LogLimits, ref.Template.Sidecars
}

// saveLog begins to follow the log of a pod that is being deleted, because Kubernetes drops it with the containers.
func (p *Pod) saveLog(ctx context.Context) {
	if !p.savingLog {
		p.savingLog, p.savedLog = true, p.readLogs(ctx, false, p.loggedContainers()...) == nil
		p.d.workers.Go(func() { _ = p.CopyLog(ctx, true) }) // finishLog reports a failure
	}
}

// finishLog copies the end of the log, or notes in it why that failed. It tries longer for a task.
func (p *Pod) finishLog(ctx context.Context) {
	var err error
	for deadline := time.Now().Add(logReadTimeout); ; {
		if err = p.readLogs(ctx, false, p.loggedContainers()...); p.savedLog {
			err = nil
		}
		retries := p.ref.Template.Kind == workload.JobWorkload && !p.savingLog && time.Now().Before(deadline)
		if err == nil || !retries || isPermissionDenied(err) || !retry.Sleep(ctx, time.Second) {
			break
		}
	}
	if ctx.Err() == nil { // otherwise the next host process continues
		p.log.Close(err)
		p.update(func() { p.logDone.Store(true) })
	}
}

// loggedContainers returns those that have been created, except one that a user is attached to.
func (p *Pod) loggedContainers() []corev1.ContainerStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.object == nil || p.logDone.Load() {
		return nil
	}
	return slices.DeleteFunc(containerStatuses(p.object), func(c corev1.ContainerStatus) bool {
		return c.ContainerID == "" || slices.ContainsFunc(p.object.Spec.Containers, func(s corev1.Container) bool { return s.Name == c.Name && s.Stdin })
	})
}

func (p *Pod) logRequest(container string, follow bool) *rest.Request {
	return p.d.core.Get().Namespace(p.namespace).Resource("pods").Name(p.name).SubResource("log").MaxRetries(0).
		Param("container", container).Param("follow", strconv.FormatBool(follow))
}

// readLogs adds the containers' new lines to the file, in time order.
func (p *Pod) readLogs(ctx context.Context, follow bool, containers ...corev1.ContainerStatus) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limit := func(d time.Duration) func() bool {
		return time.AfterFunc(d, func() { cancel(fmt.Errorf("timed out after %s", d)) }).Stop
	}
	if !follow {
		defer limit(logReadTimeout)()
	}
	var sources []logs.MirrorSource
	var failure error
	for _, c := range containers {
		name := c.Name
		if name == mainName(p.ref.Template) {
			name = ""
		}
		req := p.logRequest(c.Name, follow).Param("timestamps", "true").
			Param("previous", strconv.FormatBool(c.RestartCount > 0)) // a restart ends the instance
		if since := p.log.Since(name); !since.IsZero() {
			req.Param("sinceTime", since.Format(time.RFC3339))
		}
		answered := limit(logAnswerTimeout)
		body, err := req.Stream(ctx)
		if answered(); err != nil {
			failure = err
			continue
		}
		defer body.Close()
		sources = append(sources, logs.MirrorSource{Container: name, Reader: body, Ended: c.State.Running == nil || c.RestartCount > 0})
	}
	if failure = cmp.Or(p.log.Copy(sources), failure); failure == nil {
		return nil
	}
	return fmt.Errorf("output may be missing: cannot get the log of pod %s from Kubernetes: %w", p.name, cmp.Or(context.Cause(ctx), failure))
}
