package manifest

const cloudRunAPIVersion = cloudRun + "v1"

// jobDocument is a Cloud Run Job. Its execution template describes a run, and that one's task
// template describes each task.
type jobDocument struct {
	APIVersion string         `yaml:"apiVersion" required:"true" enum:"run.googleapis.com/v1 fairlead.dev/v1"`
	Kind       string         `yaml:"kind" required:"true" enum:"Job"`
	Metadata   objectMeta     `yaml:"metadata" required:"true" doc:"Annotations in the domain fairlead.dev set the schedule, queue mode and history limit."`
	Spec       jobSpec        `yaml:"spec" required:"true"`
	Fairlead   taskExtensions `yaml:"fairlead" doc:"Settings of the program that Cloud Run does not have."`
}

func (jobDocument) foreign() foreignFields { return foreignFields{descriptive: "status"} }

type jobSpec struct {
	Template executionTemplate `yaml:"template" required:"true"`
}

func (jobSpec) foreign() foreignFields {
	return foreignFields{ignored: "runExecutionToken startExecutionToken"}
}

type executionTemplate struct {
	Metadata objectMeta    `yaml:"metadata"`
	Spec     executionSpec `yaml:"spec" required:"true"`
}

type executionSpec struct {
	TaskCount   int          `yaml:"taskCount" doc:"Tasks in a run. Default: 1."`
	Parallelism int          `yaml:"parallelism" doc:"Tasks that run at once. Zero means up to 100."`
	Template    taskTemplate `yaml:"template" required:"true"`
}

type taskTemplate struct {
	Spec taskSpec `yaml:"spec" required:"true"`
}

func (taskTemplate) foreign() foreignFields { return foreignFields{unsupported: "metadata"} }

type taskSpec struct {
	MaxRetries     *int        `yaml:"maxRetries" doc:"Retries of a failed task. Default: 3."`
	Timeout        seconds     `yaml:"timeoutSeconds" doc:"Time limit of each attempt. Default: 600."`
	GracePeriod    seconds     `yaml:"terminationGracePeriodSeconds" doc:"Time from SIGTERM to SIGKILL. Default: 10."`
	Containers     []container `yaml:"containers" required:"true" doc:"The one with ports, or else the first, is the main container. The others are sidecars."`
	InitContainers []container `yaml:"initContainers" doc:"Each runs to success, in order, before the containers start."`
	Volumes        []volume    `yaml:"volumes"`

	ImagePullSecrets []objectName `yaml:"imagePullSecrets" doc:"Only the first is used."`
	SecurityContext  podSecurity  `yaml:"securityContext"`
	ServiceAccount   string       `yaml:"serviceAccountName" doc:"Applies only on a Kubernetes runtime."`
	Tolerations      []toleration `yaml:"tolerations" doc:"Apply only on a Kubernetes runtime."`

	NodeSelector map[string]string `yaml:"nodeSelector" doc:"Labels that a host or node must have."`
}

func (taskSpec) foreign() foreignFields { return revisionSpec{}.foreign() }

type taskExtensions struct {
	workloadSpec

	RunOnDeploy bool `yaml:"runOnDeploy" doc:"Starts one run whenever the template changes. Workloads that depend on the job wait for its success."`
}

func (taskExtensions) foreign() foreignFields { return foreignFields{unsupported: "release rollout"} }
