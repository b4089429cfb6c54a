CREATE TABLE IF NOT EXISTS `jobs` (
    `id` BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    `retry_after` DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    `locked_until` DATETIME(6),
    `created_at` DATETIME(6) DEFAULT (UTC_TIMESTAMP(6)),
    `expires_at` DATETIME(6),
    `attempt` INT NOT NULL DEFAULT 1,
    `snoozes` INT NOT NULL DEFAULT 0,
    `queue` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `msg_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    `unique_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    `headers` JSON,
    `cause` TEXT CHARACTER SET utf8mb4,
    `payload` LONGBLOB NOT NULL,
    KEY `jobs_claim` (`queue`, `retry_after`, `id`),
    UNIQUE KEY `jobs_unique` (`queue`, `unique_key`)
) ENGINE=InnoDB;

-- publish :group :delay :headers :key :payload
INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `headers`, `msg_key`, `payload`) VALUES (?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?);

-- publish with an id :id :group :delay :headers :key :payload
INSERT INTO `jobs` (`id`, `queue`, `attempt`, `retry_after`, `headers`, `msg_key`, `payload`) VALUES (?, ?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?);

-- publish what expires :group :delay :expires :headers :key :payload
INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `expires_at`, `headers`, `msg_key`, `payload`) VALUES (?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?);

-- publish with a key :absent :unique :group :absent :unique :unique :group :absent :unique :unique :group :group :delay :expires :headers :key :payload :unique :unique :unique :group :superseded
SELECT LAST_INSERT_ID(0), (SELECT t.`id` FROM `jobs` AS t WHERE ? = 2 AND t.`unique_key` = ? AND t.`queue` = ?) INTO @settle_word, @settle_id;
INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `expires_at`, `headers`, `msg_key`, `payload`, `unique_key`) SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL FROM DUAL WHERE COALESCE((SELECT LAST_INSERT_ID(9223372036854775802) FROM `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) WHERE ? = 2 AND t.`id` = @settle_id AND (CAST(CONVERT(`unique_key` USING utf8mb4) AS BINARY) = CAST(CONVERT(? USING utf8mb4) AS BINARY) AND `unique_key` = ? AND `queue` = ? AND NOT FALSE) IS TRUE), (SELECT LAST_INSERT_ID(9223372036854775806) FROM `jobs` WHERE ? = 0 AND CAST(CONVERT(`unique_key` USING utf8mb4) AS BINARY) = CAST(CONVERT(? USING utf8mb4) AS BINARY) AND `unique_key` = ? AND `queue` = ? AND NOT FALSE)) = 0;
/*M! IF LAST_INSERT_ID() NOT IN (9223372036854775806, 9223372036854775805, 9223372036854775803, 9223372036854775802) THEN */ INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `expires_at`, `headers`, `msg_key`, `payload`, `unique_key`) /*M! VALUES ( */ /*!80001 SELECT */ ?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?, ? /*!80001 FROM DUAL WHERE LAST_INSERT_ID() NOT IN (9223372036854775806, 9223372036854775805, 9223372036854775803, 9223372036854775802) */ /*M! ) */ ON DUPLICATE KEY UPDATE `unique_key` = IF(LAST_INSERT_ID(IF(CAST(CONVERT(`unique_key` USING utf8mb4) AS BINARY) = CAST(CONVERT(? USING utf8mb4) AS BINARY) AND `unique_key` = ? AND `queue` = ?, IF(FALSE, 9223372036854775803, 9223372036854775806), 9223372036854775805)) = 9223372036854775803, ?, `unique_key`) /*M! ; END IF */;
SELECT CASE LAST_INSERT_ID() WHEN 9223372036854775806 THEN 0 WHEN 9223372036854775802 THEN 0 WHEN 9223372036854775805 THEN 2 WHEN 9223372036854775803 THEN -4 ELSE 1 END;

-- publish with a key for a time :absent :unique :hold_group :unique :hold_group :unique :hold_group :unique :hold_headers :unique :hold_for :hold_group :hold_for :unique :hold_headers :hold_headers :unique :hold_for :unique :group :delay :expires :headers :key :payload
SELECT COALESCE((SELECT t.`id` FROM `jobs` AS t WHERE t.`unique_key` = IF(? = 3, ?, NULL) AND t.`queue` = ? /*!80001 FOR UPDATE */), (SELECT t.`id` FROM `jobs` AS t WHERE t.`unique_key` = ? AND t.`queue` = ?)), NULL INTO @settle_id, @settle_word;
/*M! IF @settle_id IS NOT NULL THEN */ SELECT (SELECT IF(t.`unique_key` = ? AND t.`queue` = ?, IF(`retry_after` <= UTC_TIMESTAMP(6), 9223372036854775804, IF(CAST(CONVERT(`unique_key` USING utf8mb4) AS BINARY) = CAST(CONVERT(? USING utf8mb4) AS BINARY), 9223372036854775806, 9223372036854775805)), NULL) FROM `jobs` AS t WHERE t.`id` = @settle_id FOR UPDATE) INTO @settle_word /*M! ; END IF */;
/*M! IF @settle_word = 9223372036854775804 THEN */ UPDATE `jobs` AS t SET `headers` = ?, `unique_key` = ?, `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE t.`id` = IF(@settle_word = 9223372036854775804, @settle_id, NULL) /*M! ; END IF */;
DO LAST_INSERT_ID(IF(@settle_word IN (9223372036854775806, 9223372036854775805), @settle_word, 0));
/*M! IF @settle_word IS NULL THEN */ INSERT INTO `jobs` (`queue`, `retry_after`, `payload`, `attempt`, `unique_key`, `headers`) /*M! VALUES ( */ /*!80001 SELECT */ ?, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), 'null', 2, ?, ? /*!80001 FROM DUAL WHERE @settle_word IS NULL */ /*M! ) */ ON DUPLICATE KEY UPDATE `headers` = IF(`retry_after` <= UTC_TIMESTAMP(6), ?, `headers`), `unique_key` = IF(`retry_after` <= UTC_TIMESTAMP(6), ?, `unique_key`), `retry_after` = IF(`retry_after` <= UTC_TIMESTAMP(6), (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), IF(LAST_INSERT_ID(IF(CAST(CONVERT(`unique_key` USING utf8mb4) AS BINARY) = CAST(CONVERT(? USING utf8mb4) AS BINARY), 9223372036854775806, 9223372036854775805)) = 0, NULL, `retry_after`)) /*M! ; END IF */;
/*M! IF LAST_INSERT_ID() NOT IN (9223372036854775806, 9223372036854775805, 9223372036854775803, 9223372036854775802) THEN */ INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `expires_at`, `headers`, `msg_key`, `payload`) /*M! VALUES ( */ /*!80001 SELECT */ ?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ? /*!80001 FROM DUAL WHERE LAST_INSERT_ID() NOT IN (9223372036854775806, 9223372036854775805, 9223372036854775803, 9223372036854775802) */ /*M! ) */ /*M! ; END IF */;
SELECT CASE LAST_INSERT_ID() WHEN 9223372036854775806 THEN 0 WHEN 9223372036854775802 THEN 0 WHEN 9223372036854775805 THEN 2 WHEN 9223372036854775803 THEN -4 ELSE 1 END;

-- due :group :floor :floor :floor :floor :floor_id :group
SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (SELECT settle_a FROM (SELECT /*+ NO_ICP(t) */ 0 AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) ORDER BY t.`retry_after`, t.`id` LIMIT 1000) AS l0 UNION ALL SELECT settle_a FROM (SELECT TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`) AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = ? AND t.`retry_after` > UTC_TIMESTAMP(6) ORDER BY t.`retry_after`, t.`id` LIMIT 1) AS l1) AS a;

-- due soon :group :delay :floor :floor :floor :floor :floor_id :limit
SELECT /*+ NO_ICP(t) */ GREATEST(0, COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`), 0)) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) ORDER BY t.`retry_after`, t.`id` LIMIT ?;

-- due in which groups :groups :delay
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s WHERE (SELECT t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 ORDER BY t.`queue`, t.`retry_after`, t.`id` LIMIT 1);

-- claim :group :floor :floor :floor :floor :floor_id :limit
SELECT /*+ NO_ICP(t) */ t.`id`, t.`payload`, CAST(LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) AS SIGNED), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`retry_after`), -9223372036854775808), t.`headers`, t.`msg_key`, COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`created_at`), -9223372036854775808), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`expires_at`), -9223372036854775808), t.`snoozes`, t.`unique_key`, CAST(CONNECTION_ID() AS CHAR) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) ORDER BY t.`retry_after`, t.`id` LIMIT ? FOR UPDATE SKIP LOCKED;

-- claim of a full batch :group :floor :floor :floor :floor :floor_id
SELECT /*+ NO_ICP(t) */ t.`id`, t.`payload`, CAST(LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) AS SIGNED), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`retry_after`), -9223372036854775808), t.`headers`, t.`msg_key`, COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`created_at`), -9223372036854775808), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`expires_at`), -9223372036854775808), t.`snoozes`, t.`unique_key`, CAST(CONNECTION_ID() AS CHAR) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) ORDER BY t.`retry_after`, t.`id` LIMIT 1 FOR UPDATE SKIP LOCKED;

-- lock again :id :group :attempt
SELECT t.`id`, CAST(CONNECTION_ID() AS CHAR) FROM `jobs` AS t WHERE t.`id` = ? AND (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = ? AND LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) = ? FOR UPDATE SKIP LOCKED;

-- count :id :group :attempt
UPDATE `jobs` AS o JOIN (SELECT t.`id` AS settle_id FROM `jobs` AS t WHERE t.`id` = ? AND (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) AND t.`queue` = ? AND LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) = ? LIMIT 1 FOR UPDATE SKIP LOCKED) AS s ON o.`id` = s.settle_id SET o.`attempt` = LEAST(GREATEST(COALESCE(o.`attempt`, 1), 1), 2147483646) + 1;

-- ack :id
DELETE FROM `jobs` WHERE `id` = ?;

-- ack many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id;

-- drop :id
DELETE FROM `jobs` WHERE `id` = ?;

-- drop many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id;

-- retry :cause :id
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `cause` = ? WHERE `id` = ?;

-- retry many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `cause` = s.settle_cause;

-- retryafter :delay :cause :id
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `cause` = ? WHERE `id` = ?;

-- retryafter many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND), `cause` = s.settle_cause;

-- deadletter :dead :group :group :cause :id
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `queue` = ?, `headers` = CASE WHEN COALESCE(CAST(`headers` AS BINARY), '') IN ('', 'null', '[]') THEN JSON_OBJECT('x-settle-dead-from', CONVERT(? USING utf8mb4)) WHEN JSON_TYPE(IF(JSON_VALID(`headers`), `headers`, NULL)) = 'OBJECT' THEN JSON_SET(`headers`, '$."x-settle-dead-from"', CONVERT(? USING utf8mb4)) ELSE `headers` END, `unique_key` = NULL, `expires_at` = NULL, `retry_after` = UTC_TIMESTAMP(6), `cause` = ? WHERE `id` = ?;

-- deadletter many :rows :rows :dead :group :group
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `queue` = ?, `headers` = CASE WHEN COALESCE(CAST(`headers` AS BINARY), '') IN ('', 'null', '[]') THEN JSON_OBJECT('x-settle-dead-from', CONVERT(? USING utf8mb4)) WHEN JSON_TYPE(IF(JSON_VALID(`headers`), `headers`, NULL)) = 'OBJECT' THEN JSON_SET(`headers`, '$."x-settle-dead-from"', CONVERT(? USING utf8mb4)) ELSE `headers` END, `unique_key` = NULL, `expires_at` = NULL, `retry_after` = UTC_TIMESTAMP(6), `cause` = s.settle_cause;

-- snooze :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `snoozes` = CASE WHEN `snoozes` >= 2147483647 THEN `snoozes` WHEN `snoozes` > 0 THEN `snoozes` + 1 ELSE 1 END WHERE `id` = ?;

-- snooze many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND), `snoozes` = CASE WHEN `snoozes` >= 2147483647 THEN `snoozes` WHEN `snoozes` > 0 THEN `snoozes` + 1 ELSE 1 END;

-- defer :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- defer many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND);

-- put off :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- set aside :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- expired keys :hold_group :limit
DELETE o FROM `jobs` AS o JOIN (SELECT t.`id` AS settle_id FROM `jobs` AS t WHERE t.`queue` = ? AND t.`unique_key` IS NOT NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) LIMIT ? FOR UPDATE SKIP LOCKED) AS s ON o.`id` = s.settle_id;

-- expiries :among
SELECT t.`id`, COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6)), -9223372036854775808), 0 FROM `jobs` AS t WHERE t.`id` IN ?;

-- committed :transaction
SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?) THEN NULL ELSE 2 END;

