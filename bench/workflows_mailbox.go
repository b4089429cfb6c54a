package main

import "github.com/settlemq/settle/job"

// flowMailbox has its own file, which a stand-in can replace to time the other shapes on a release without mailboxes.
var flowMailbox = job.DefineMailbox[int]("flow.message")
