-- The statements of release 6133a07 for version 6 of the recommended table. This file never changes.

-- publish :group :delay :headers :key :payload
INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `headers`, `msg_key`, `payload`) VALUES (?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?);

-- claim :lease :group :floor :floor :floor :floor :floor_id :limit
SELECT t.`id`, t.`payload`, CAST(LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483646) + 1 AS SIGNED), CAST((UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) AS CHAR), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`retry_after`), -9223372036854775808), t.`headers`, t.`msg_key`, COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`created_at`), -9223372036854775808), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`expires_at`), -9223372036854775808), t.`snoozes` FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) AND (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) ORDER BY t.`retry_after`, t.`id` LIMIT ? FOR UPDATE SKIP LOCKED;

-- mark :token :ids
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `locked_until` = ? WHERE `id` IN ?;

-- ack :id :attempt :token
DELETE FROM `jobs` WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- retry :cause :id :attempt :token
UPDATE `jobs` SET `locked_until` = NULL, `cause` = ? WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
