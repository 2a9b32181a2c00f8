package crashpoints_test

import "testing"

func TestUndo_AwaitsAckOfPreviousLeadersRoutes(t *testing.T) {
	run(t, parseCase(t, "deploy on a shared group | 0:apply catalog hello+revision hello-00002+saga hello.deploy.hello-00002#2 = error before | 0:apply routes hello#1 = crash after"), inMemory)
}

func TestDelete_LateAlertLeavesNoEvents(t *testing.T) {
	for _, then := range []string{"0:next saga hello.delete.-#3 = late", "0:apply -desired hello+-owner hello+-saga hello.delete.-#1 = late"} {
		run(t, parseCase(t, "delete | 0:report of host a#1 = late | "+then), inMemory)
	}
}

func TestRestart_FailoverKeepsPickableInstances(t *testing.T) {
	run(t, parseCase(t, "restart | 0:apply instance SIM0000000002#1 = crash before | 1:watch#1 = crash before"), inMemory)
	run(t, parseCase(t, "restart | 0:report of host a#2 = late | 0:apply saga hello.restart.-#3 = late"), inMemory)
}

func TestLateCommand_KeepsPickableInstances(t *testing.T) {
	run(t, parseCase(t, "scale up | 0:stop hello-00001.2#1 = late | 0:apply saga hello.scale.-#8 = crash after"), inMemory)
	run(t, parseCase(t, "restart | 0:assign hello-00001.0#2 = late | 0:apply saga hello.restart.-#5 = crash after"), inMemory)
}

func TestStop_WaitForUnpublishedViewIsBounded(t *testing.T) {
	run(t, parseCase(t, "exclusive deploy | 0:apply routes hello+saga hello.deploy.hello-00002#1 = crash before | 1:apply handles instances#1 = late"), inMemory)
}

func TestRollback_RetriesAfterRepeatedUndoFailures(t *testing.T) {
	run(t, parseCase(t, "exclusive rollback | 0:report of host a#2 = late | 0:assign hello-00001.2#1 = late"), inMemory)
}

func TestDeploy_RetriesIfDiscoveryStartsLate(t *testing.T) {
	run(t, parseCase(t, "deploy | 0:assign hello-00002.0#1 = crash after | 1:apply handles instances#1 = late"), inMemory)
}

func TestAutoscale_ReplacesInstancesOfLostHostBeforeStoppingThem(t *testing.T) {
	run(t, parseCase(t, "autoscale during a deploy | 0:report of host a#2 = late | 0:report of host b#9 = late"), inMemory)
}

func TestRestart_DelayedCommandStopsNoLiveProcess(t *testing.T) {
	run(t, parseCase(t, "restart overtaken by another | 0:assign hello-00001.0#1 = late | 0:assign hello-00001.0#2 = late"), inMemory)
}

func TestExclusiveHandover_UndoDoesNotOvertakeALateAssignment(t *testing.T) {
	run(t, parseCase(t, "exclusive deploy that is never ready | 0:offer#2 = crash before | 1:assign hello-00002.1#1 = late"), inMemory)
}
