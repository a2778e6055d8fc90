/* Elections among four members that may lose the end of their logs, while voters are added and removed.
 *
 * Checked: any member that can win an election has every committed entry, and no two can win the same term.
 * Assumed: if a majority of some voters has acknowledged an entry, one of those voters keeps it (`check_copies`).
 *
 * docs/design.md#a-shortened-log explains the rules, and test_elections.py runs this file. To see what happens without a rule:
 *
 *     spin -DASKS_ADDED_VOTERS=0 -run -E elections.pml; spin -DASKS_ADDED_VOTERS=0 -t elections.pml
 *
 * The model needs neither messages nor terms. A member's term never decreases, even with a lost tail, and it ignores
 * earlier terms. So the events of any run can be sorted by term, with all votes for a leader at the start of its term.
 * Late messages and deposed leaders then belong to an earlier part of the run, and only the newest leader acts.
 *
 * Otherwise the model allows more than real members do:
 * - An entry is committed as soon as a majority has acknowledged it, even if some of them have lost it again.
 * - A leader is not tied to a member. Its own disk receives entries like that of a follower, or never.
 * - A member may or may not know that the last change in its log is committed, and may forget it at any time.
 * - Anyone may campaign at any time. This covers crashes, PreVote and transfers of leadership.
 * - Any member that has not been a voter may become one. A rejoin is a removal, followed by such a change.
 */

/* Bounds */

#ifndef INITIAL_VOTERS
#define INITIAL_VOTERS 1  /* The lowest number of voters at the start. Each number from this one to four is tried. */
#endif
#ifndef ENTRIES
#define ENTRIES 4   /* Entries that all leaders together append, at most 7. Each election takes one. */
#endif
#ifndef CHANGES
#define CHANGES 2   /* Those of them that add or remove a voter. */
#endif
#ifndef LOSSES
#define LOSSES 1    /* Lost tails. */
#endif

/* Rules. Each can be switched off with -DNAME=0. */

#ifndef COMPARES_LOGS
#define COMPARES_LOGS 1         /* A voter refuses a candidate whose log is less recent than its own. */
#endif
#ifndef DOUBTS_OTHERS
#define DOUBTS_OTHERS 1         /* The vote of a recovering member does not count towards a majority, */
#endif
#ifndef DOUBTS_ITSELF
#define DOUBTS_ITSELF 1         /* not even for itself. */
#endif
#ifndef ASKS_ADDED_VOTERS
#define ASKS_ADDED_VOTERS 1     /* "All voters" includes one that an unapplied entry adds. */
#endif
#ifndef APPLIES_CHANGE_FIRST
#define APPLIES_CHANGE_FIRST 1  /* A leader applies a change before it commits later entries. */
#endif
#ifndef LAGS_BY_ONE_CHANGE
#define LAGS_BY_ONE_CHANGE 1    /* A member that holds a change knows that the previous one is committed. */
#endif
#ifndef IGNORES_REMOVED
#define IGNORES_REMOVED 1       /* A leader does not replace entries of a member whose removal it has applied. */
#endif
#ifndef AWAITS_FIRST_ENTRY
#define AWAITS_FIRST_ENTRY 1    /* A recovery lasts until the member holds an entry of the leader's term, */
#endif
#ifndef AWAITS_ACKNOWLEDGED
#define AWAITS_ACKNOWLEDGED 1   /* and all that it has acknowledged to this leader. */
#endif

/* The assumption. With 0, it is made only for the entries of a sole voter. */

#ifndef ASSUMES_A_COPY
#define ASSUMES_A_COPY 1
#endif

/* State. Sets of entries and sets of members are bit masks. Entries are numbered in the order of their creation, and
 * form a tree. A log is named by its last entry, so the higher number is the more recent log. Every log has entry 0. */

typedef Member {
    byte last;          /* The last entry on its disk. */
    byte match;         /* The last entry of this term that it has acknowledged. */
    byte votes_after;   /* The entries after which it is a voter. */
    bool recovering;
    bool removed        /* Whether the leader had applied its removal when it was elected. */
}
Member member[4];

byte log[ENTRIES + 1];      /* For each entry, the entries up to it. */
byte first, newest;         /* The first and the last entry of the leader's term. */
byte changes = 1;           /* The entries that begin a configuration. Such an entry names its configuration. */
byte committed = 1;
byte counted[ENTRIES + 1];  /* For each configuration, the entries that a majority of it has acknowledged. */
byte changes_made, losses;
bool excused;               /* The assumption no longer holds, so nothing is promised. */

byte m, e;                  /* The member and the entry that a step has chosen. */
hidden byte c, i, j, voters, electorate, granting, trusted, found, wins, winning, spare;
hidden int quorums;

#define BIT(n)          (1 << (n))
#define HAS(set, n)     (((set) >> (n)) & 1)
#define SIZE(members)   (HAS(members, 0) + HAS(members, 1) + HAS(members, 2) + HAS(members, 3))
#define ALL(test, x)    (test(0, x) | test(1, x) << 1 | test(2, x) << 2 | test(3, x) << 3)

#define VOTES(n, entry)     HAS(member[n].votes_after, entry)
#define HOLDS(n, entry)     HAS(log[member[n].last], entry)
#define MATCHES(n, entry)   (member[n].match >= entry)
#define IS_NEW(n, entry)    ((member[n].votes_after & log[entry]) == 0)
#define GRANTS(n, to)       (!COMPARES_LOGS || member[to].last >= member[n].last || IS_NEW(n, member[n].last))
#define TRUSTED(n, by)      (!member[n].recovering || (n == by -> !DOUBTS_ITSELF : !DOUBTS_OTHERS))
#define MAJORITY(members)   (2 * SIZE((members) & voters) > SIZE(voters))

/* The changes after configuration c in a log, and whether a member with that log may be using c. */
#define UNAPPLIED(last)     (log[last] & changes & ~log[c])
#define AT_MOST_ONE(set)    (((set) & ((set) - 1)) == 0)
#define MAY_USE(last)       (HAS(log[last] & changes & committed, c) && \
                             (AT_MOST_ONE(UNAPPLIED(last)) || !LAGS_BY_ONE_CHANGE))

/* Elections */

/* RaftNode._elects: whether m, which uses configuration c, wins if its requests reach these members. */
#define ELECT(asked)    (HAS((asked) & electorate, m) && \
                         (MAJORITY((asked) & trusted) || ((asked) & granting & electorate) == electorate))

/* Set `wins` to whether m can win, and `winning` to the oldest configuration in which it can. Add each set of members
 * that can elect it to `quorums`. */
inline campaign() {
    wins = false;
    granting = ALL(GRANTS, m);
    trusted = granting & ALL(TRUSTED, m);
    for (c : 0 .. newest) {
        if
        :: MAY_USE(member[m].last) ->
            voters = ALL(VOTES, c);
            electorate = voters | (ASKS_ADDED_VOTERS -> ALL(VOTES, member[m].last) : 0);
            winning = (wins -> winning : c);
            wins = wins || ELECT(15);
            for (i : 1 .. (ELECT(15) -> 15 : 0)) {
                quorums = quorums | ELECT(i) << i
            }
        :: else
        fi
    }
}

inline check_candidates() {
    quorums = 0;
    for (m : 0 .. 3) {
        campaign();
        assert(!wins || (committed & ~log[member[m].last]) == 0)
    }
    for (i : 0 .. 7) {
        assert(!(HAS(quorums, i) && HAS(quorums, 15 - i)))
    }
}

inline elect() {
    campaign();
    if
    :: wins ->
        append(member[m].last);
        printf("a member whose log ends with entry %d is elected, and appends entry %d\n", member[m].last, newest);
        first = newest;
        for (i : 0 .. 3) {
            member[i].match = 0;
            member[i].removed = IGNORES_REMOVED && !VOTES(i, winning) && !IS_NEW(i, winning)
        }
    :: else
    fi
}

/* The leader */

inline append(parent) {
    log[newest + 1] = log[parent] | BIT(newest + 1);
    for (i : 0 .. 3) {
        member[i].votes_after = member[i].votes_after | VOTES(i, parent) << (newest + 1)
    }
    newest++
}

inline write() {
    append(newest);
    printf("entry %d is a write\n", newest)
}

/* Add or remove m, if all earlier changes are committed. */
inline change() {
    voters = ALL(VOTES, newest);
    if
    :: (log[newest] & changes & ~committed) == 0 && voters != BIT(m) && (HAS(voters, m) || IS_NEW(m, newest)) ->
        append(newest);
        printf("entry %d changes the number of voters from %d to %d\n", newest, SIZE(voters), SIZE(voters ^ BIT(m)));
        member[m].votes_after = member[m].votes_after ^ BIT(newest);
        changes = changes | BIT(newest);
        changes_made++
    :: else
    fi
}

/* Member m writes the leader's log up to e, and acknowledges it. Or it takes entries of a deposed leader that continue
 * its log (RaftNode.extend_log). A learner's log matters only once it is promoted. */
inline replicate() {
    if
    :: (HAS(log[newest], e) && !member[m].removed || HAS(log[e], member[m].last) && e < first) &&
       !HOLDS(m, e) && member[m].votes_after != 0 ->
        printf("a member whose log ends with entry %d receives the entries up to %d\n", member[m].last, e);
        member[m].last = e;
        member[m].match = (e >= first && e > member[m].match -> e : member[m].match);
        for (e : first .. newest) {
            for (c : 0 .. e) {
                commit()
            }
        }
        check_copies()
    :: else
    fi
}

/* Leader._maybe_commit: count the acknowledgements of e in configuration c. */
inline commit() {
    if
    :: !HAS(committed, e) && MAY_USE(newest) ->
        voters = ALL(VOTES, c);
        granting = ALL(MATCHES, e);
        found = log[e];
        for (i : 1 .. e) {
            found = found & (APPLIES_CHANGE_FIRST && HAS(UNAPPLIED(e), i) -> log[i] : 255)
        }
        if
        :: MAJORITY(granting) && (found & ~committed) != 0 ->
            printf("a majority of %d voters has acknowledged entry %d\n", SIZE(voters), e);
            committed = committed | found;
            counted[c] = counted[c] | log[e]
        :: else
        fi
    :: else
    fi
}

/* Lost tails */

/* The log of m ends with e again. That may bring back entries of an earlier term that had been replaced. */
inline lose_tail() {
    if
    :: !HAS(log[e], member[m].last) && (HOLDS(m, e) || e < first) ->
        printf("a member whose log ends with entry %d loses its tail, and is left with %d\n", member[m].last, e);
        member[m].last = e;
        member[m].recovering = true;
        losses++;
        check_copies()
    :: else
    fi
}

inline check_copies() {
    for (c : 0 .. newest) {
        voters = ALL(VOTES, c);
        for (j : 1 .. (losses > 0 && counted[c] != 0 && (ASSUMES_A_COPY || SIZE(voters) == 1) -> newest : 0)) {
            excused = excused || HAS(counted[c], j) && (voters & ALL(HOLDS, j)) == 0
        }
    }
}

/* Progress.recovered: the index that the leader notes is at least as high as these two. The same holds for a member
 * that is elected, because the end of its recovery becomes durable only after its first entry. */
inline recover() {
    if
    :: member[m].recovering && (member[m].last >= first || !AWAITS_FIRST_ENTRY) &&
       (member[m].last >= member[m].match || !AWAITS_ACKNOWLEDGED) ->
        printf("a member whose log ends with entry %d has recovered\n", member[m].last);
        member[m].recovering = false
    :: else
    fi
}

/* The run */

/* Members have no identity, so sorting them merges up to 24 equivalent states. */
#define KEY(n)      (member[n].votes_after << 8 | member[n].match << 4 | member[n].last << 1 | member[n].recovering)
#define SWAP(field) spare = member[j].field; member[j].field = member[j + 1].field; member[j + 1].field = spare
inline sort_members() {
    for (i : 0 .. 2) {
        for (j : 0 .. 2 - i) {
            if
            :: KEY(j) < KEY(j + 1) ->
                SWAP(last); SWAP(match); SWAP(votes_after); SWAP(recovering); SWAP(removed)
            :: else
            fi
        }
    }
}

/* Members 0 to m are the first voters, and have a leader. */
inline found_cluster() {
    log[0] = 1;
    for (i : 0 .. m) {
        member[i].votes_after = 1
    }
}

/* `skip` is there because Spin cannot jump to the start of a d_step. */
#define STEP(action) skip; d_step { action(); sort_members(); m = 0; e = 0 }

active proctype cluster() {
    atomic { select (m : INITIAL_VOTERS - 1 .. 3); STEP(found_cluster) }
    do
    :: atomic {
        !excused ->
        if
        :: STEP(check_candidates)
        :: newest < ENTRIES -> select (m : 0 .. 3); STEP(elect)
        :: newest < ENTRIES -> STEP(write)
        :: newest < ENTRIES && changes_made < CHANGES -> select (m : 0 .. 3); STEP(change)
        :: newest > 0 -> select (m : 0 .. 3); select (e : 1 .. newest); STEP(replicate)
        :: losses < LOSSES -> select (m : 0 .. 3); select (e : 0 .. newest); STEP(lose_tail)
        :: losses > 0 -> select (m : 0 .. 3); STEP(recover)
        fi
    }
    od
}
