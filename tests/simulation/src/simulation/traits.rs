//! The properties and defects that a scenario can give the simulated world.

/// How the world differs from a healthy one. Defects begin with the first fault, unless they say otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trait {
    /// A replica needs 9 s to start, instead of 1 or 2.
    SlowStart,
    /// 1 to 4 % of all attempts fail, also without a fault.
    Noisy,
    /// One attempt fails, some seconds after the replica is back.
    OneHiccup,
    /// Failing attempts take their whole timeout.
    TimesOut,
    /// Earlier runs have restarted the replica, so its kubelet waits 20 s.
    InBackOff,
    /// Reads from db-1 lack the writes of the last two seconds.
    ReplicaLags,
    /// The Service leads all of the client's connections to db-0.
    StickyService,
    /// The client's driver sends every tenth write again.
    DriverRetries,
    /// The client keeps its first connection.
    ConnectionPool,
    UserScalesDown,
    /// Each attempt of a probe takes 4 s.
    SlowProbe,
    /// A deleted pod stops serving at once, but needs 15 s to disappear.
    EndsSlowly,
    /// The application hangs for 4 s in every 10 s.
    KeepsHanging,
    CrashLoop,
    /// Like `CrashLoop`, but it restarts too quickly for the API to show it as not ready.
    CrashesUnseen,
    NeverReplaced,
    OperatorScalesDown,
    NeverStarts,
    /// The API keeps showing the pod as it was before the fault.
    KubeletIsSilent,
    ReturnsEmpty,
    Redirects,
    LosesItsStream,
    /// Writes need db-1.
    NoFailover,
    WritesOnce,
    FailsOneInFive,
    LosesWrites,
    LosesWritesTheSecondTime,
    /// Its second start is as slow as with `SlowStart`.
    SlowTheSecondTime,
    /// db-1 does not start after its third stop.
    DiesTheThirdTime,
    /// After its second stop, it works for a moment. Then it stays ready, but no longer answers.
    HangsTheSecondTime,
    /// Half of all attempts fail between its second stop and its third.
    FlakyTheSecondTime,
    /// Like `CrashesUnseen`, but faster, and only between its second stop and its third.
    CrashesTheSecondTime,
    /// While db-1 runs, a write succeeds only if its disk does.
    WaitsForItsDisk,
    /// It flushes right after its answer, so only a disk that lags shows the difference.
    AnswersBeforeFlush,
    /// One of its threads waits for the disk during a stall.
    FlushHangs,
    /// It has so many files that a sample of them takes minutes.
    HasManyFiles,
    IgnoresDiskErrors,
    /// It stays read-only after any trouble with its disk.
    GivesUpOnItsDisk,
    UsesEmptyDir,
    /// Beside its claim, it has an `emptyDir` with only a socket.
    HasSocketDirectory,
    /// It writes to the container's own file system instead of its claim.
    WritesBesideItsClaim,
    /// Another pod keeps the old file system alive after a crash.
    HoldsItsMounts,
    /// It loses writes without any fault.
    ForgetsByItself,
    /// It dies 20 s after its start, without any fault.
    DiesByItself,
    AlreadyBroken,
    SameNode,
    FaultHasNoEffect,
    SecondProofFails,
    RepairFails,
    CommandFails,
    ClientCrashes,
    /// The client connects to the API server instead of a pod.
    ClientUsesTheApi,
    /// The client connects to a server on this computer instead of a pod.
    ClientUsesLocalhost,
    /// The client connects both to a pod and to a server on this computer.
    ClientAlsoUsesLocalhost,
    /// The node that carries our connections crashes within 12 s of the fault.
    ControllerCrashes,
    NoOtherController,
    /// Our own tool for a probe fails for 9 s.
    KubectlFails,
    /// Threads wait for 60 % of the time.
    HostIsStarved,
    /// The host stands still for a second during the fault.
    HostStalls,
    /// Like `HostIsStarved`, but the application's own workers keep it busy.
    WorkersAreBusy,
    /// It never answers again.
    Livelock,
    /// Reads from db-1 lack the writes of the last ten seconds.
    FallsBehind,
    /// The client's reads name the replicas.
    NamesReplicas,
    /// The client's reads leave out db-1, which runs but only answers errors.
    ReplicaRefusesReads,
    /// A resource of an operator owns the StatefulSet, and the operator has one pod.
    HasOperator,
    /// The user's command scales that resource in, and the operator follows six seconds later.
    UserShrinksResource,
    /// An autoscaler adds a replica during the observation, which is still starting at the end of the run.
    AutoscalerAdds,
    /// An autoscaler removes a replica during the observation.
    AutoscalerRemoves,
    /// The operator says `Ready=False` for twelve seconds.
    ResourceIsSlow,
    ResourceStaysUnready,
    /// The operator's resource is not ready even before the fault.
    ResourceWasUnready,
    /// A rollout of the operator's Deployment takes twelve seconds.
    RolloutIsSlow,
    /// A rollout of the operator's Deployment never ends, and its old pod keeps running.
    RolloutIsStuck,
    OperatorDiesDuringFinalReads,
    /// The operator is away for ten seconds after the control run, and dies with the first fault.
    OperatorFlickers,
    /// db-0 exits once when it loses db-1.
    PeerCrashes,
    /// One request fails during the user's command.
    DropsARequest,
    /// A second after the first step, the probe's kept connection closes in the middle of a request.
    DropsAKeptRequest,
    /// From the first step on, the probe's kept connection is dead, and its request times out.
    KeptConnectionHangs,
    /// The user's command takes three minutes.
    CommandIsSlow,
    /// The shell does not find the program of the user's command.
    CommandHasTypo,
    /// A disruption budget blocks a drain, although all replicas are ready.
    BudgetBlocks,
    /// A budget waits for a replica that the cluster cannot schedule.
    NoRoom,
    /// The operator asks for a third replica, which never starts.
    OperatorAdds,
    /// db-1 does not start with an empty volume, unless its claim is new.
    NeedsANewClaim,
    /// Nothing would bring db-1 back.
    IsBarePod,
    /// A pod that the user's command has created is replaced again, needs 16 s to end, and then drops a request.
    InterimPodDropsARequest,
    /// The cluster has time dilation.
    IsEmulated,
    /// A node boots for 40 s.
    BootsSlowly,
    /// The successor of db-1 is not scheduled while its node is away.
    WaitsForItsNode,
    /// The last write of the control run is gone when the next run begins.
    ForgetsBetweenRuns,
    /// All writes of the control run are gone when the next run begins.
    ClientClearsItsData,
}
